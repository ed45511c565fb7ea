//! Checks that every MinIO admin route is either implemented or listed as unsupported.

use http::Method;
use s3_types::ErrorCode;

use super::{UNSUPPORTED_ROUTES, unknown_route_error};
use crate::router::op::Op;

/// Method, path and query of each route, as recent clients send them.
const ROUTES: &[(&str, &str, &str)] = &[
    ("PUT", "add-user", "accessKey=a"),
    ("DELETE", "remove-user", "accessKey=a"),
    ("GET", "list-users", ""),
    ("GET", "list-users", "bucket=abc"),
    ("GET", "user-info", "accessKey=a"),
    ("PUT", "set-user-status", "accessKey=a&status=enabled"),
    ("PUT", "update-group-members", ""),
    ("GET", "group", "group=g"),
    ("GET", "groups", ""),
    ("PUT", "set-group-status", "group=g&status=enabled"),
    ("PUT", "add-canned-policy", "name=p"),
    ("GET", "info-canned-policy", "name=p&v=2"),
    ("GET", "list-canned-policies", ""),
    ("GET", "list-canned-policies", "bucket=abc"),
    ("DELETE", "remove-canned-policy", "name=p"),
    (
        "PUT",
        "set-user-or-group-policy",
        "policyName=p&userOrGroup=u&isGroup=false",
    ),
    ("POST", "idp/builtin/policy/attach", ""),
    ("POST", "idp/builtin/policy/detach", ""),
    ("GET", "idp/builtin/policy-entities", ""),
    ("GET", "accountinfo", "prefix-usage=false"),
    ("GET", "export-iam", ""),
    ("PUT", "import-iam", ""),
    ("PUT", "import-iam-v2", ""),
    ("POST", "revoke-tokens/builtin", "user=u&fullRevoke=true"),
    ("POST", "revoke-tokens/ldap", "user=u&tokenRevokeType=app"),
    ("PUT", "add-service-account", ""),
    ("POST", "update-service-account", "accessKey=a"),
    ("GET", "info-service-account", "accessKey=a"),
    ("GET", "info-access-key", "accessKey=a"),
    ("GET", "temporary-account-info", "accessKey=a"),
    ("GET", "list-service-accounts", "user=u"),
    ("DELETE", "delete-service-account", "accessKey=a"),
    ("GET", "list-access-keys-bulk", "listType=all&all=true"),
    ("PUT", "idp-config/openid/_", ""),
    ("POST", "idp-config/ldap/_", ""),
    ("GET", "idp-config/openid", ""),
    ("GET", "idp-config/ldap/_", ""),
    ("DELETE", "idp-config/openid/_", ""),
    ("GET", "idp/ldap/policy-entities", ""),
    ("POST", "idp/ldap/policy/attach", ""),
    ("PUT", "idp/ldap/add-service-account", ""),
    ("GET", "idp/ldap/list-access-keys", "userDN=u&listType=all"),
    (
        "GET",
        "idp/ldap/list-access-keys-bulk",
        "listType=all&all=true",
    ),
    (
        "GET",
        "idp/openid/list-access-keys-bulk",
        "listType=all&all=true",
    ),
    ("GET", "get-config-kv", "key=api"),
    ("PUT", "set-config-kv", ""),
    ("DELETE", "del-config-kv", ""),
    ("GET", "help-config-kv", "subSys=api&key="),
    ("GET", "list-config-history-kv", "count=10"),
    ("DELETE", "clear-config-history-kv", "restoreId=all"),
    ("PUT", "restore-config-history-kv", "restoreId=1"),
    ("GET", "config", ""),
    ("PUT", "config", ""),
    ("GET", "info", "metrics=false"),
    ("GET", "storageinfo", ""),
    ("GET", "datausageinfo", "capacity=true"),
    ("GET", "metrics", "types=2&n=1&interval=1s"),
    (
        "GET",
        "healthinfo",
        "deadline=10s&anonymize=strict&minioinfo=true",
    ),
    ("GET", "obdinfo", "deadline=10s"),
    ("GET", "inspect-data", "volume=b&file=k/xl.meta"),
    ("POST", "inspect-data", ""),
    ("GET", "trace", "s3=true&err=false&threshold=0s"),
    ("GET", "log", "node=&limit=10&logType=all"),
    ("POST", "profile", "profilerType=cpu,mem,block&duration=10s"),
    ("POST", "profiling/start", "profilerType=cpu"),
    ("GET", "profiling/download", ""),
    ("POST", "heal/", ""),
    ("POST", "heal/b/p", "clientToken=t"),
    ("POST", "background-heal/status", ""),
    ("GET", "top/locks", "count=10&stale=false"),
    ("POST", "force-unlock", "paths=b/k"),
    ("POST", "service", "action=restart&type=2"),
    ("POST", "service", "action=freeze"),
    ("POST", "update", "updateURL=&type=2"),
    ("GET", "pools/list", ""),
    ("GET", "pools/status", "pool=p"),
    ("POST", "pools/decommission", "pool=p"),
    ("POST", "pools/cancel", "pool=p"),
    ("POST", "rebalance/start", ""),
    ("GET", "rebalance/status", ""),
    ("POST", "rebalance/stop", ""),
    ("PUT", "tier", ""),
    ("GET", "tier", ""),
    ("POST", "tier/T", ""),
    ("GET", "tier/T", ""),
    ("DELETE", "tier/T", ""),
    ("GET", "tier-stats", ""),
    ("POST", "start-job", ""),
    ("GET", "list-jobs", "jobType="),
    ("GET", "status-job", "jobId=j"),
    ("GET", "describe-job", "jobId=j"),
    ("DELETE", "cancel-job", "id=j"),
    ("PUT", "set-bucket-quota", "bucket=b"),
    ("GET", "get-bucket-quota", "bucket=b"),
    ("GET", "list-remote-targets", "bucket=abc&type="),
    ("PUT", "set-remote-target", "bucket=abc"),
    ("DELETE", "remove-remote-target", "bucket=abc&arn=a"),
    ("POST", "replication/diff", "bucket=abc"),
    ("GET", "replication/mrf", "bucket=abc"),
    ("GET", "export-bucket-metadata", "bucket=b"),
    ("PUT", "import-bucket-metadata", "bucket=b"),
    ("PUT", "site-replication/add", ""),
    ("PUT", "site-replication/edit", ""),
    ("PUT", "site-replication/remove", ""),
    ("GET", "site-replication/info", ""),
    ("GET", "site-replication/metainfo", ""),
    ("GET", "site-replication/status", "buckets=true"),
    ("PUT", "site-replication/resync/op", "operation=start"),
    ("PUT", "site-replication/peer/join", ""),
    ("PUT", "site-replication/peer/bucket-ops", "bucket=b"),
    ("PUT", "site-replication/peer/iam-item", ""),
    ("PUT", "site-replication/state/edit", ""),
    ("POST", "site-replication/devnull", ""),
    ("POST", "site-replication/netperf", ""),
    ("POST", "kms/status", ""),
    ("POST", "kms/key/create", "key-id=k"),
    ("GET", "kms/key/status", "key-id=k"),
    ("POST", "speedtest", "size=1024"),
    (
        "POST",
        "speedtest/object",
        "duration=10s&concurrent=32&autotune=true",
    ),
    (
        "POST",
        "speedtest/drive",
        "serial=false&blocksize=4194304&filesize=1073741824",
    ),
    ("POST", "speedtest/net", "duration=10s"),
    ("POST", "speedtest/site", "duration=10s"),
    ("POST", "speedtest/client/devnull", ""),
    ("POST", "speedtest/client/devnull/extratime", ""),
];

#[test]
fn every_minio_route_is_implemented_or_listed() {
    let mut missing = Vec::new();
    for &(method, path, query) in ROUTES {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        if Op::parse(&method, path, query).unwrap().is_none() {
            assert_eq!(
                unknown_route_error(path).code,
                ErrorCode::NotImplemented,
                "{method} {path}?{query}"
            );
            missing.push(path);
        }
    }
    for (prefix, _) in UNSUPPORTED_ROUTES {
        let is_missing = missing.iter().any(|path| path.starts_with(prefix));
        assert!(
            is_missing,
            "{prefix} is implemented but listed as unsupported"
        );
    }
}
