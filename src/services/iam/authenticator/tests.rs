use std::collections::BTreeSet;

use auth::{Action, PayloadHash, Permit, Resource, Session, Signer};
use cluster_state::{
    AssignMode, ClusterSecret, ClusterStateConfig, Command, Credential, IdentityChange,
    PolicyTarget, ServiceAccount,
};
use drive::{Drive, Identity as DriveIdentity, MemoryDrive};
use http::{HeaderMap, HeaderValue, Method};
use types::{DeploymentId, DriveId, DriveNumber, Epoch, NodeId};

use super::*;

mod partition;
mod sessions;

const NOW: u64 = 1_800_000_000_000;

fn credential(name: &str) -> Credential {
    Credential {
        access_key: name.to_owned(),
        secret_key: format!("secret of {name}"),
    }
}

fn drive(set: u16) -> Arc<dyn Drive> {
    let identity = DriveIdentity {
        deployment: DeploymentId::from_bytes([7; 16]),
        drive: DriveId::from_bytes([1; 16]),
        number: DriveNumber::new(set),
    };
    Arc::new(MemoryDrive::new(identity, u64::from(set)))
}

/// Returns an in-memory IAM with root and the user `eve`, who has the `readwrite` policy.
async fn new_iam() -> Iam {
    let secret = ClusterSecret::generate().unwrap();
    let cluster_state = ClusterState::open(ClusterStateConfig::single_node(
        vec![drive(0)],
        secret,
        NodeId::new(1),
    ));
    let cluster_state = cluster_state.await.unwrap();
    cluster_state
        .wait_ready(Duration::from_secs(10))
        .await
        .unwrap();
    create_users(&cluster_state).await;
    Iam::new(cluster_state, None)
}

async fn create_users(cluster_state: &Arc<ClusterState>) {
    let root = Command::SetRoot {
        credential: credential("root"),
        replaces: None,
    };
    cluster_state.propose(root).await.unwrap();
    let iam = Iam::new(Arc::clone(cluster_state), None);
    let user = IdentityChange::SetUser {
        credential: credential("eve"),
        enabled: true,
    };
    change(&iam, user).await;
    assign(&iam, "readwrite").await;
}

async fn change(iam: &Iam, change: IdentityChange) {
    let change = Command::Identity { change, now_ms: 1 };
    iam.cluster_state.propose(change).await.unwrap();
}

async fn assign(iam: &Iam, policy: &str) {
    let target = PolicyTarget::User("eve".to_owned());
    let mode = AssignMode::Attach;
    let policies = BTreeSet::from([policy.to_owned()]);
    change(
        iam,
        IdentityChange::AssignPolicies {
            target,
            mode,
            policies,
        },
    )
    .await;
}

/// Authenticates a request signed with the given secret and session token.
async fn authenticate(
    iam: &Iam,
    name: &str,
    secret: SecretKey,
    token: Option<&str>,
    now_ms: u64,
) -> Result<AuthenticatedRequest, ErrorCode> {
    let method = Method::GET;
    let now = Timestamp::from_millis(now_ms);
    let mut headers = HeaderMap::new();
    headers.insert("host", HeaderValue::from_static("a"));
    if let Some(token) = token {
        let token = HeaderValue::from_str(token).unwrap();
        headers.insert("x-amz-security-token", token);
    }
    let mut signer = Signer::new(AccessKey::parse(name).unwrap(), secret, "us-east-1");
    signer.sign(&method, "/", "", &mut headers, PayloadHash::Unsigned, now);
    let view = RequestView {
        method: &method,
        path: "/",
        query: "",
        headers: &headers,
    };
    let domains = Domains::default();
    let endpoint = Endpoint::s3(None);
    let authenticated = iam.authenticate(&view, &domains, endpoint, now).await;
    authenticated.map_err(|error| error.code)
}

/// Authenticates and authorizes a ListBuckets request by `name` at `now_ms`.
async fn authorize_list_buckets(iam: &Iam, name: &str, now_ms: u64) -> Result<Permit, ErrorCode> {
    let secret = SecretKey::new(credential(name).secret_key);
    let authenticated = authenticate(iam, name, secret, None, now_ms).await?;
    let ctx = iam.request_context(&authenticated, ConditionValues::default);
    let permit = ctx.authorize(
        &authenticated.state,
        Action::ListAllMyBuckets,
        Resource::Service,
    );
    permit.map_err(|error| error.code)
}

#[tokio::test]
async fn a_loop_of_slow_decisions_lets_other_tasks_run() {
    let iam = new_iam().await;
    let secret = SecretKey::new(credential("eve").secret_key);
    let authenticated = authenticate(&iam, "eve", secret, None, NOW).await.unwrap();
    let ctx = iam.request_context(&authenticated, ConditionValues::default);
    let other = tokio::spawn(async {});
    for _ in 0..10 {
        ctx.yield_if_busy().await;
        std::thread::sleep(Duration::from_millis(2));
    }
    assert!(other.is_finished());
}

#[tokio::test]
async fn service_account_is_rejected_after_expiry() {
    let iam = new_iam().await;
    let key = |name: &str, owner: Option<&str>| ServiceAccount {
        credential: credential(name),
        owner: owner.map(str::to_owned),
        policy: None,
        enabled: true,
        expires_ms: Some(NOW + 1000),
        name: String::new(),
        description: String::new(),
        federated: None,
        revision: Epoch::ZERO,
    };
    for (name, owner) in [("of-eve", Some("eve")), ("of-root", None)] {
        let key = Box::new(key(name, owner));
        change(
            &iam,
            IdentityChange::SetServiceAccount {
                key,
                replaces: None,
            },
        )
        .await;
        assert!(
            authorize_list_buckets(&iam, name, NOW + 999).await.is_ok(),
            "{name}"
        );
        let expired = authorize_list_buckets(&iam, name, NOW + 1000).await;
        assert_eq!(expired, Err(ErrorCode::InvalidAccessKeyId), "{name}");
    }
    let unknown = authorize_list_buckets(&iam, "unknown", NOW).await;
    assert_eq!(unknown, Err(ErrorCode::InvalidAccessKeyId));
}

/// A downgrade can leave behind a policy that only the newer release can parse.
#[tokio::test]
async fn unparsable_policy_denies_everything() {
    let iam = new_iam().await;
    assert!(authorize_list_buckets(&iam, "eve", NOW).await.is_ok());
    let policy = IdentityChange::SetPolicy {
        name: "of-tomorrow".to_owned(),
        text: cluster_state::PolicyText::new(r#"{"Statement": {"Effect": "Unless"}}"#),
    };
    change(&iam, policy).await;
    assign(&iam, "of-tomorrow").await;
    assert_eq!(
        authorize_list_buckets(&iam, "eve", NOW).await,
        Err(ErrorCode::AccessDenied)
    );
    assert!(authorize_list_buckets(&iam, "root", NOW).await.is_ok());
}
