//! Measures one authorization decision for a user with ten policies of 100 statements: one attached
//! directly, and three through each of three groups. Decision results are not cached.
#![expect(clippy::print_stdout, reason = "a program that prints a table")]

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::{
    AccessKey, Action, ConditionValues, Endpoint, PayloadHash, RequestView, Resource, SecretKey,
    Signer,
};
use cluster_state::{
    AssignMode, ClusterSecret, ClusterState, ClusterStateConfig, Command, Credential,
    IdentityChange, PolicyTarget,
};
use drive::{Drive, Identity, MemoryDrive};
use http::{HeaderMap, HeaderValue, Method};
use iam::{Iam, RequestContext};
use s3_types::Domains;
use types::{BucketName, DeploymentId, DriveId, DriveNumber, NodeId, ObjectKey, Timestamp};

const POLICIES: usize = 10;
const STATEMENTS: usize = 100;
const GROUPS: usize = 3;
/// The fastest of many short rounds is reported, to filter out noise from other processes.
const ROUNDS: usize = 500;
const DECISIONS: u32 = 200;
const USER: &str = "eve";
const SECRET: &str = "secret of eve";

/// Maps the index of a statement to its resource pattern.
type ResourcePattern = fn(usize) -> String;

async fn open_cluster_state() -> Arc<ClusterState> {
    let identity = Identity {
        deployment: DeploymentId::from_bytes([7; 16]),
        drive: DriveId::from_bytes([1; 16]),
        number: DriveNumber::new(0),
    };
    let drive = Arc::new(MemoryDrive::new(identity, 0)) as Arc<dyn Drive>;
    let secret = ClusterSecret::generate().expect("randomness");
    let cluster_state = ClusterState::open(ClusterStateConfig::single_node(
        vec![drive],
        secret,
        NodeId::new(1),
    ));
    let cluster_state = cluster_state.await.expect("in-memory cluster state");
    let ready = cluster_state.wait_ready(Duration::from_secs(10));
    ready.await.expect("a single node elects itself");
    cluster_state
}

async fn change(cluster_state: &ClusterState, change: IdentityChange) {
    let change = Command::Identity { change, now_ms: 1 };
    cluster_state.propose(change).await.expect("a change");
}

async fn create_users(cluster_state: &ClusterState) {
    let credential = |name: &str, secret: &str| Credential {
        access_key: name.to_owned(),
        secret_key: secret.to_owned(),
    };
    let root = Command::SetRoot {
        credential: credential("root", "secret of root"),
        replaces: None,
    };
    cluster_state.propose(root).await.expect("a root");
    let credential = credential(USER, SECRET);
    let enabled = true;
    let user = IdentityChange::SetUser {
        credential,
        enabled,
    };
    change(cluster_state, user).await;
    for group in 0..GROUPS {
        let group = group.to_string();
        let users = BTreeSet::from([USER.to_owned()]);
        change(
            cluster_state,
            IdentityChange::AddGroupMembers { group, users },
        )
        .await;
    }
}

/// Attaches policies whose statements cover `resource(index)`. Every tenth statement denies
/// requests from outside 10.0.0.0/8.
async fn attach_policies(cluster_state: &ClusterState, resource: ResourcePattern) {
    let statement = |index: usize| {
        let (effect, operator) = match index % 10 {
            8 => ("Deny", "NotIpAddress"),
            _ => ("Allow", "IpAddress"),
        };
        let action = ["s3:GetObject", "s3:PutObject", "s3:*", "s3:List*"][index % 4];
        let resource = resource(index);
        format!(
            r#"{{"Effect": "{effect}", "Action": ["{action}"], "Resource": ["arn:aws:s3:::{resource}"],
            "Condition": {{"{operator}": {{"aws:SourceIp": "10.0.0.0/8"}}}}}}"#
        )
    };
    for policy in 0..POLICIES {
        let all = policy * STATEMENTS..(policy + 1) * STATEMENTS;
        let statements: Vec<String> = all.map(statement).collect();
        let text = format!(r#"{{"Statement": [{}]}}"#, statements.join(", "));
        let name = format!("policy-{policy}");
        let policies = BTreeSet::from([name.clone()]);
        let text = cluster_state::PolicyText::new(&text);
        change(cluster_state, IdentityChange::SetPolicy { name, text }).await;
        let target = match policy {
            0 => PolicyTarget::User(USER.to_owned()),
            _ => PolicyTarget::Group((policy % GROUPS).to_string()),
        };
        let mode = AssignMode::Attach;
        change(
            cluster_state,
            IdentityChange::AssignPolicies {
                target,
                mode,
                policies,
            },
        )
        .await;
    }
}

/// Returns the context of a request signed by the user.
async fn request_context(iam: &Iam) -> RequestContext {
    let method = Method::GET;
    let now = Timestamp::from_millis(1_800_000_000_000);
    let mut headers = HeaderMap::new();
    headers.insert("host", HeaderValue::from_static("a"));
    let key = AccessKey::parse(USER).expect("a key");
    let mut signer = Signer::new(key, SecretKey::new(SECRET), "us-east-1");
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
    let authenticated = authenticated.unwrap_or_else(|error| panic!("{error:?}"));
    iam.request_context(&authenticated, || {
        let mut context = ConditionValues::default();
        context.set("aws:SourceIp", "10.1.2.3");
        context
    })
}

#[tokio::main]
async fn main() {
    let table: [(&str, ResourcePattern, &str, bool); 4] = [
        (
            "a bucket",
            |index| format!("bucket-{index}/*"),
            "bucket-500",
            true,
        ),
        (
            "another bucket",
            |index| format!("bucket-{index}/*"),
            "none",
            false,
        ),
        (
            "a prefix",
            |index| format!("shared/logs/{index}/*"),
            "shared",
            true,
        ),
        ("everything", |_| "*".to_owned(), "shared", true),
    ];
    println!("{POLICIES} policies of {STATEMENTS} statements, each about   ns per decision");
    for (label, resource, bucket, allowed) in table {
        let cluster_state = open_cluster_state().await;
        create_users(&cluster_state).await;
        attach_policies(&cluster_state, resource).await;
        let iam = Iam::new(Arc::clone(&cluster_state), None);
        let ctx = request_context(&iam).await;
        let state = cluster_state.view();
        let bucket = BucketName::parse(bucket).expect("a bucket");
        let key = ObjectKey::parse("logs/500/2026/12/19.json").expect("a key");
        let object = Resource::Object(bucket, key);
        let round = |_| {
            let started = Instant::now();
            for _ in 0..DECISIONS {
                let result = ctx.authorize(&state, Action::GetObject, black_box(&object).clone());
                assert_eq!(black_box(result).is_ok(), allowed, "{label}");
            }
            started.elapsed() / DECISIONS
        };
        let per_decision = (0..ROUNDS).map(round).min().unwrap_or_default();
        println!("{label:<45} {:>8}", per_decision.as_nanos());
        cluster_state.close().await;
    }
}
