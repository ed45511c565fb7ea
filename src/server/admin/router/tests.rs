//! Tests of the table of operations together with its handlers.

use std::collections::BTreeSet;
use std::fmt::Debug;

use admin_types::routes::parameters::{Descriptor, RolloutFlags, Schema, ServiceCommand};
use admin_types::routes::{self, Permission, ROUTES, Request, Route, action_names};
use auth::{Action, Identity, Resource, normalize_name, url_encode};
use cluster_state::State;
use s3_types::{ErrorCode, Query};
use types::BucketName;

use super::table::{self, Operation};
use crate::handler::access::{Access, Caller, parse_actions};
use crate::handler::parse_for_test;

/// Parses `METHOD PATH?QUERY`.
fn parse(line: &str) -> Result<Box<dyn Operation>, ErrorCode> {
    let (method, target) = line.split_once(' ').unwrap();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    table::parse(method, path, query).map_err(|error| error.code)
}

#[derive(PartialEq)]
enum Sender {
    User,
    Root,
    Console,
}

/// Returns what the user `ann` needs for a request.
fn access(line: &str, sender: Sender) -> Access {
    let operation = parse(line).unwrap_or_else(|code| panic!("{line}: {code:?}"));
    operation.access(&Caller {
        identity: &Identity::Anonymous,
        state: &State::default(),
        account: "ann",
        is_root: sender == Sender::Root,
        is_console: sender == Sender::Console,
        default_master_key: "default",
    })
}

fn sample_value(parameter: &Descriptor) -> &'static str {
    match (parameter.schema, parameter.name) {
        (Schema::Choice(words), _) => words[0],
        (Schema::Boolean, _) => "true",
        (Schema::Integer, _) | (_, "restoreId") => "64",
        (_, "duration" | "interval" | "threshold") => "1500ms",
        _ => "abc",
    }
}

/// Returns a path and query with the required parameters of a route, or with all.
fn sample_target(route: &Route, with_optional: bool) -> (String, String) {
    let (mut path, mut query) = (route.path.to_owned(), String::new());
    for parameter in route.parameters {
        let value = sample_value(parameter);
        for name in parameter.name.split_whitespace() {
            if path.contains(&format!("{{{name}}}")) {
                path = path.replace(&format!("{{{name}}}"), value);
            } else if parameter.is_required || with_optional {
                query += &format!("{name}={value}&");
            }
        }
    }
    (path, query)
}

fn sample_line(route: &Route) -> String {
    let (path, query) = sample_target(route, false);
    let subject = if path.starts_with("rate-limit") {
        "user=abc"
    } else {
        ""
    };
    format!("{} {path}?{query}{subject}", route.method)
}

#[test]
fn each_request_matches_only_its_own_row() {
    for route in ROUTES {
        let (path, _) = sample_target(route, false);
        let matching = ROUTES.iter().filter(|it| it.matches(route.method, &path));
        assert_eq!(matching.count(), 1, "{} {path}", route.method);
        let parsed = parse(&sample_line(route)).unwrap().route();
        assert_eq!((parsed.method, parsed.path), (route.method, route.path));
    }
}

#[test]
fn every_row_names_known_actions() {
    for route in ROUTES {
        for names in [route.actions, route.further_actions] {
            assert_eq!(
                parse_actions(names).len(),
                action_names(names).count(),
                "{names}"
            );
        }
        let needs_none = matches!(route.permission, Permission::Anyone | Permission::Link);
        assert_eq!(route.actions.is_empty(), needs_none, "{}", route.path);
    }
    assert_eq!(parse_actions("Unknown s3:CreateUser"), []);
}

#[test]
fn every_handler_requires_what_its_row_documents() {
    let mut self_service = BTreeSet::new();
    for route in ROUTES {
        let line = sample_line(route);
        let required = access(&line, Sender::User);
        let documented = parse_actions(route.actions);
        if route.permission == Permission::Selected {
            assert!(
                matches!(required.any_of[..], [action] if documented.contains(&action)),
                "{line}"
            );
        } else {
            assert_eq!(required.any_of, documented, "{line}");
        }
        let is_reserved = matches!(route.permission, Permission::Primary | Permission::Link);
        assert_eq!(
            required.is_denied,
            is_reserved || route.permission == Permission::Root,
            "{line}"
        );
        assert_eq!(access(&line, Sender::Root).is_denied, is_reserved, "{line}");
        self_service.extend(required.is_self_service.then_some(route.path));
    }
    // These requests name no other account.
    let expected = [
        "accountinfo",
        "add-service-account",
        "idp/ldap/add-service-account",
        "idp/ldap/list-access-keys-bulk",
        "list-access-keys-bulk",
        "list-service-accounts",
        "revoke-tokens/{realm}",
        "share-links",
        "usage/csv",
        "usage/history",
        "usage/report",
    ];
    assert_eq!(self_service, BTreeSet::from(expected));
}

#[test]
fn parameters_select_the_action() {
    for (line, action) in [
        (
            "PUT set-user-status?accessKey=a&status=enabled",
            Action::EnableUser,
        ),
        (
            "PUT set-user-status?accessKey=a&status=disabled",
            Action::DisableUser,
        ),
        (
            "PUT set-group-status?group=a&status=disabled",
            Action::DisableGroup,
        ),
        ("POST service?action=stop", Action::ServiceStop),
        ("POST service?action=unfreeze", Action::ServiceFreeze),
        (
            "GET list-access-keys-bulk?users=a",
            Action::ListServiceAccounts,
        ),
        (
            "GET list-access-keys-bulk?users=a&all=true",
            Action::ListUsers,
        ),
        (
            "GET idp/openid/list-access-keys-bulk?all=true",
            Action::ListUsers,
        ),
    ] {
        assert_eq!(access(line, Sender::User).any_of, [action], "{line}");
    }
    let sign_out = access("POST revoke-tokens/builtin", Sender::Console).any_of;
    assert_eq!(sign_out, [Action::RemoveServiceAccount, Action::AssumeRole]);
    assert!(access("POST layout/remove?force=true", Sender::User).is_denied);
    assert!(!access("POST layout/remove?force=true", Sender::Root).is_denied);
}

#[test]
fn self_service_covers_only_the_own_account() {
    for (line, expected) in [
        ("PUT add-user?accessKey=ann", true),
        ("GET user-info?accessKey=ann", true),
        ("DELETE remove-user?accessKey=ann", false),
        ("GET list-service-accounts?user=bob", false),
        ("GET list-access-keys-bulk?users=ann", true),
        ("GET list-access-keys-bulk?users=ann&users=bob", false),
        ("GET list-access-keys-bulk?users=ann&all=true", false),
        ("GET share-links?all=true", false),
        ("POST revoke-tokens/builtin?user=ann&fullRevoke=true", true),
        ("POST revoke-tokens/builtin?user=bob&fullRevoke=true", false),
        ("POST revoke-tokens/openid?fullRevoke=true", false),
    ] {
        assert_eq!(
            access(line, Sender::User).is_self_service,
            expected,
            "{line}"
        );
    }
}

#[test]
fn policies_can_limit_requests_to_a_bucket_or_master_key() {
    let bucket = Resource::Bucket(BucketName::parse("abc").unwrap());
    let key = |name: &str| Resource::Key(name.to_owned());
    for (line, resource) in [
        ("GET get-bucket-quota?bucket=abc", bucket.clone()),
        ("PUT set-bucket-quota?bucket=abc", bucket.clone()),
        ("GET export-bucket-metadata?bucket=abc", bucket.clone()),
        ("PUT import-bucket-metadata?bucket=abc", bucket.clone()),
        ("PUT import-bucket-metadata", Resource::Service),
        ("POST lifecycle/dry-run?bucket=abc", bucket.clone()),
        ("GET list-remote-targets?bucket=abc", bucket.clone()),
        ("PUT set-remote-target?bucket=abc", bucket.clone()),
        ("DELETE remove-remote-target?bucket=abc", bucket.clone()),
        ("POST replication/diff?bucket=abc", bucket.clone()),
        ("GET replication/mrf?bucket=abc", bucket),
        ("POST kms/v1/key/create?key-id=k", key("k")),
        ("POST kms/v1/key/rotate?key-id=k", key("k")),
        ("GET kms/key/status?key-id=", key("default")),
    ] {
        assert_eq!(access(line, Sender::User).resource, resource, "{line}");
    }
}

fn check_round_trip<R: Request + PartialEq + Debug>() {
    let parse = |path: &str, query: &str| {
        let query = Query::parse(query).unwrap();
        assert!(R::ROUTE.matches(R::ROUTE.method, path), "{path}");
        R::parse(&R::ROUTE.arguments(path, &query, normalize_name)).unwrap()
    };
    for with_optional in [false, true] {
        let (path, query) = sample_target(R::ROUTE, with_optional);
        let request = parse(&path, &query);
        let target = request.target();
        let pairs = target.query.iter();
        let query =
            String::from_iter(pairs.map(|(name, value)| format!("{name}={}&", url_encode(value))));
        assert_eq!(
            parse(routes::route_path(&target.path).unwrap(), &query),
            request
        );
    }
}

#[test]
fn value_in_a_path_is_not_a_placeholder() {
    let target = routes::Heal {
        scope: "bucket/{clientToken}".to_owned(),
        token: Some("t".to_owned()),
        ..Default::default()
    }
    .target();
    assert_eq!(target.path, "/minio/admin/v3/heal/bucket/{clientToken}");
    assert_eq!(target.query[0], ("clientToken".to_owned(), "t".to_owned()));
}

#[test]
fn router_parses_what_a_client_renders() {
    macro_rules! check_all {
        ($($name:ident $(: $marker:ident)?,)*) => {
            $(check_round_trip::<routes::$name>();)*
        };
    }
    admin_types::with_all_requests!(check_all);
}

#[test]
fn parses_the_parameters_of_mc() {
    let access_key = "a+b c".to_owned();
    assert_eq!(
        parse_for_test("?accessKey=a%2Bb+c"),
        Ok(routes::AddUser { access_key })
    );
    let access_key = "cn=a,dc=b".to_owned();
    assert_eq!(
        parse_for_test("?accessKey=CN=a,%20DC=b"),
        Ok(routes::GetUser { access_key })
    );
    let set = routes::SetPolicies {
        name: "g".to_owned(),
        is_group: true,
        policies: ["a", "b"].map(str::to_owned).into(),
    };
    assert_eq!(
        parse_for_test("?policyName=a,%20b,&userOrGroup=g&isGroup=true"),
        Ok(set)
    );
    let help = routes::GetSettingsHelp {
        subsystem: "scanner".to_owned(),
        key: "speed".to_owned(),
        env: true,
    };
    assert_eq!(parse_for_test("?env=&key=speed&subSys=scanner"), Ok(help));
    for (target, count) in [
        ("?count=3", Some(3)),
        ("?count=-1", Some(-1)),
        ("?count=x", None),
    ] {
        assert_eq!(
            parse_for_test(target),
            Ok(routes::ListSettingsHistory { count })
        );
    }
    for (target, per_node, dry_run) in [
        ("?action=stop", false, false),
        ("?action=stop&type=2&dry-run=false", true, false),
        ("?action=stop&dry-run=true", false, true),
    ] {
        let flags = RolloutFlags {
            dry_run,
            ..RolloutFlags::default()
        };
        let action = ServiceCommand::Stop;
        assert_eq!(
            parse_for_test(target),
            Ok(routes::ControlService {
                action,
                per_node,
                flags
            })
        );
    }
    let purge: routes::PurgeEvents = parse_for_test("?bucket=&dead-letters=yes").unwrap();
    assert_eq!(
        (purge.bucket.as_deref(), purge.only_dead_letters),
        (Some(""), true)
    );
    for (line, path) in [
        ("GET get-config-kv?key=", "get-config-kv"),
        (
            "DELETE clear-config-history-kv?restoreId=all",
            "clear-config-history-kv",
        ),
        ("GET idp-config/openid/", "idp-config/{type}"),
        ("GET idp-config/ldap/_", "idp-config/{type}/{name}"),
    ] {
        assert_eq!(parse(line).unwrap().route().path, path);
    }
}

#[test]
fn rejects_malformed_parameters_and_unknown_routes() {
    let invalid = ErrorCode::XMinioAdminInvalidArgument;
    for (line, code) in [
        ("PUT add-user", invalid),
        ("PUT add-user?accessKey=", invalid),
        ("PUT set-user-status?accessKey=a", invalid),
        ("PUT set-user-status?accessKey=a&status=on", invalid),
        ("PUT set-user-or-group-policy?policyName=a", invalid),
        ("PUT restore-config-history-kv?restoreId=x", invalid),
        ("POST service", invalid),
        ("POST pools/decommission?pool=", invalid),
        ("POST update/start?dry-run=yes", invalid),
        ("POST update/start?updateURL=a&image=1.0.0", invalid),
        ("POST update/finalize?dry-run=true", invalid),
        ("POST damage/delete?bucket=abc", invalid),
        ("POST revoke-tokens/builtin?user=a", invalid),
        ("GET rate-limit?user=a&bucket=b", invalid),
        ("GET metrics-history?seconds=59", invalid),
        ("GET top/locks?count=-1", invalid),
        ("GET list-users?bucket=a", ErrorCode::InvalidBucketName),
        ("POST heal/%", ErrorCode::InvalidURI),
        (
            "GET idp-config/saml",
            ErrorCode::XMinioAdminConfigInvalidIDPType,
        ),
        ("PUT info", ErrorCode::MethodNotAllowed),
        ("GET add-user?accessKey=a", ErrorCode::MethodNotAllowed),
        ("PUT add-user/?accessKey=a", ErrorCode::MethodNotAllowed),
        ("GET heal/", ErrorCode::MethodNotAllowed),
        ("PUT idp-config/openid", ErrorCode::MethodNotAllowed),
        ("POST idp/ldap/policy/set", ErrorCode::MethodNotAllowed),
        ("POST idp/openid/policy/attach", ErrorCode::MethodNotAllowed),
    ] {
        assert_eq!(parse(line).err(), Some(code), "{line}");
    }
}
