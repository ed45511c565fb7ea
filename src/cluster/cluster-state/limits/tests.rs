use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use auth::Owner;
use types::Epoch;

use super::*;
use crate::{
    AssignMode, Credential, Encryption, PolicyTarget, PolicyText, RevocationTarget, ServiceAccount,
    Versioning,
};

const ADMIN: Principal = Principal::Administrator;

#[derive(Clone, Default)]
struct Cluster {
    state: State,
    limits: Limits,
    index: u64,
}

impl Cluster {
    fn new(limits: Limits, users: &[&str]) -> Self {
        let mut cluster = Self {
            limits,
            ..Self::default()
        };
        for name in users {
            cluster.apply(ADMIN, add_user(name)).unwrap();
        }
        cluster
    }

    /// Applies a command, and returns the limit that refused it.
    fn apply(&mut self, principal: Principal, command: Command) -> Result<(), Limit> {
        self.index += 1;
        let before = self.state.clone();
        let limits = self.limits;
        let command = Box::new(command);
        let command = Command::Limited {
            principal,
            limits,
            command,
        };
        match self.state.apply(self.index, &command) {
            Ok(()) => Ok(()),
            Err(CommandError::Limit(exceeded)) => {
                assert!(self.state == before, "a refused command changed the state");
                Err(exceeded.limit)
            }
            Err(error) => panic!("{error}: {command:?}"),
        }
    }

    /// Applies commands until one is refused. Returns the number accepted, and the limit.
    fn fill(&mut self, principal: &Principal, command: impl Fn(u64) -> Command) -> (usize, Limit) {
        let first_rejection = (0..1000).find_map(|accepted| {
            let result = self.apply(principal.clone(), command(self.index));
            Some((accepted, result.err()?))
        });
        first_rejection.expect("no limit was reached")
    }
}

fn tenant(name: &str) -> Principal {
    Principal::Tenant(name.to_owned())
}

fn identity(change: IdentityChange) -> Command {
    Command::Identity { change, now_ms: 1 }
}

fn credential(name: &str) -> Credential {
    Credential {
        access_key: name.to_owned(),
        secret_key: "s".repeat(40),
    }
}

fn add_user(name: &str) -> Command {
    let credential = credential(name);
    let enabled = true;
    identity(IdentityChange::SetUser {
        credential,
        enabled,
    })
}

fn key(number: u64, owner: &str, policy: &str) -> ServiceAccount {
    ServiceAccount {
        credential: credential(&format!("key-{number:016}")),
        owner: Some(owner.to_owned()),
        policy: Some(policy.to_owned()),
        enabled: true,
        expires_ms: None,
        name: String::new(),
        description: String::new(),
        federated: None,
        revision: Epoch::ZERO,
    }
}

fn set_key(key: ServiceAccount, replaces: Option<Epoch>) -> Command {
    let key = Box::new(key);
    identity(IdentityChange::SetServiceAccount { key, replaces })
}

fn add_key(number: u64, owner: &str, policy: &str) -> Command {
    set_key(key(number, owner, policy), None)
}

fn add_bucket(name: impl ToString) -> Command {
    let name = name.to_string();
    let created_ms = 1;
    Command::CreateBucket {
        name,
        id: 1,
        created_ms,
        object_lock: false,
    }
}

fn bucket_policy(name: &str, policy: Option<String>) -> Command {
    let name = name.to_owned();
    Command::SetBucketPolicy { name, policy }
}

fn add_policy(name: &str, text: &str) -> Command {
    let name = name.to_owned();
    let text = PolicyText::new(text);
    identity(IdentityChange::SetPolicy { name, text })
}

fn assign(user: &str, mode: AssignMode, policy: &str) -> Command {
    let target = PolicyTarget::User(user.to_owned());
    let policies = names(policy);
    identity(IdentityChange::AssignPolicies {
        target,
        mode,
        policies,
    })
}

fn join(user: &str) -> Command {
    let group = "staff".to_owned();
    let users = names(user);
    identity(IdentityChange::AddGroupMembers { group, users })
}

fn names(name: &str) -> BTreeSet<String> {
    [name.to_owned()].into()
}

fn deny(padding: usize) -> String {
    format!(r#"{{"Effect":"Deny"}}{}"#, " ".repeat(padding))
}

fn with_state_bytes(state_bytes: u64) -> Limits {
    Limits {
        state_bytes,
        ..Limits::default()
    }
}

#[test]
fn escaped_characters_count_as_the_snapshot_writes_them() {
    let mut cluster = Cluster::new(with_state_bytes(100_000), &["eve"]);
    let text = "\u{1}".repeat(1000);
    let (keys, limit) = cluster.fill(&ADMIN, |number| add_key(number, "eve", &text));
    assert_eq!((keys, limit), (15, Limit::StateSize));
    assert!(serde_json::to_vec(&cluster.state).unwrap().len() < 100_000);
}

#[test]
fn access_keys_are_limited_per_owner_but_not_for_administrators() {
    let limits = Limits {
        user_access_keys: 3,
        user_access_key_bytes: 10_000,
        ..Limits::default()
    };
    let mut cluster = Cluster::new(limits, &["ann", "eve"]);
    let filled = cluster.fill(&tenant("eve"), |number| add_key(number, "eve", ""));
    assert_eq!(filled, (3, Limit::UserAccessKeys));
    let large = "p".repeat(4000);
    let filled = cluster.fill(&tenant("ann"), |number| add_key(number, "ann", &large));
    assert_eq!(filled, (2, Limit::UserAccessKeySize));
    cluster.apply(ADMIN, add_key(999, "eve", "")).unwrap();
    assert_eq!(cluster.state.highest_use(Limit::UserAccessKeys), 4);
    let narrowed = set_key(
        key(999, "eve", "a longer policy"),
        Some(Epoch::from_u64(cluster.index)),
    );
    cluster.apply(tenant("eve"), narrowed).unwrap();
    let name = "eve".to_owned();
    cluster
        .apply(ADMIN, identity(IdentityChange::RemoveUser { name }))
        .unwrap();
    assert_eq!(cluster.state.highest_use(Limit::UserAccessKeys), 2);
}

#[test]
fn a_bucket_is_charged_to_the_last_tenant_that_enlarged_it() {
    let limits = Limits {
        user_buckets: 2,
        user_bucket_bytes: 5000,
        ..Limits::default()
    };
    let mut cluster = Cluster::new(limits, &[]);
    assert_eq!(
        cluster.fill(&tenant("ann"), add_bucket),
        (2, Limit::UserBuckets)
    );
    let policy = |name, len| bucket_policy(name, Some(" ".repeat(len)));
    for name in ["first", "second"] {
        cluster.apply(ADMIN, add_bucket(name)).unwrap();
    }
    cluster.apply(tenant("eve"), policy("first", 3000)).unwrap();
    let result = cluster.apply(tenant("eve"), policy("second", 3000));
    assert_eq!(result, Err(Limit::UserBucketSize));
    let denial = |len| bucket_policy("second", Some(deny(len)));
    cluster.apply(tenant("eve"), denial(3000)).unwrap();
    assert_eq!(
        cluster.apply(tenant("eve"), denial(9000)),
        Err(Limit::UserBucketSize)
    );
    cluster.apply(tenant("eve"), denial(2999)).unwrap();
    cluster.apply(tenant("bob"), policy("first", 3001)).unwrap();
    let counts = ["ann", "bob", "eve"].map(|name| cluster.state.buckets.usage_of(name).count);
    assert_eq!(counts, [2, 1, 1]);
}

#[test]
fn tenants_cannot_use_the_reserve_of_administrators() {
    let mut cluster = Cluster::new(with_state_bytes(20_000), &["eve"]);
    assert_eq!(
        cluster.fill(&tenant("eve"), add_bucket).1,
        Limit::TenantStateSize
    );
    let victim = cluster.state.buckets.keys().next().unwrap().clone();
    let denial = |number| bucket_policy(&victim, Some(deny(10 * number as usize)));
    assert_eq!(
        cluster.fill(&tenant("eve"), denial).1,
        Limit::TenantStateSize
    );
    assert!((17_900..=18_000).contains(&cluster.state.size()));
    let (buckets, limit) = cluster.fill(&ADMIN, add_bucket);
    assert!(buckets > 5 && limit == Limit::StateSize, "{buckets}");
}

#[test]
fn large_tenants_cannot_use_up_the_headroom_of_small_ones() {
    let mut cluster = Cluster::new(with_state_bytes(1_000_000), &["ann", "eve"]);
    for name in ["ann", "eve"] {
        cluster.apply(tenant(name), add_bucket(name)).unwrap();
    }
    cluster.apply(tenant("ann"), add_key(1, "ann", "")).unwrap();
    let entry = cluster.index;
    for step in [100_000, 10_000, 1000, 100, 10, 1] {
        let grow = |cluster: &Cluster| {
            let policy = cluster.state.buckets["eve"].policy.clone();
            let policy = policy.unwrap_or_else(|| deny(0)) + &" ".repeat(step);
            bucket_policy("eve", Some(policy))
        };
        while cluster.apply(tenant("eve"), grow(&cluster)).is_ok() {}
    }
    assert_eq!(cluster.state.size(), 800_000);
    let first_login = identity(IdentityChange::SetLdapUser {
        id: None,
        spelling: None,
        name: "uid=bob,dc=example".to_owned(),
        login: "bob".to_owned(),
        groups: BTreeSet::new(),
    });
    for (name, command) in [
        ("ann", bucket_policy("ann", Some(deny(20_000)))),
        (
            "ann",
            set_key(key(1, "ann", "narrower"), Some(Epoch::from_u64(entry))),
        ),
        ("uid=bob,dc=example", first_login),
    ] {
        cluster.apply(tenant(name), command).unwrap();
    }
    let result = cluster.apply(tenant("ann"), add_bucket("more"));
    assert_eq!(result, Err(Limit::TenantStateSize));
}

#[test]
fn removing_a_short_setting_is_not_refused_and_keeps_the_charge() {
    let encryption = |encryption| Command::SetBucketEncryption {
        name: "abc".to_owned(),
        encryption,
        bucket_key: None,
    };
    let policy = |text: Option<&str>| bucket_policy("abc", text.map(str::to_owned));
    for (set, remove) in [
        (encryption(Some(Encryption::SseS3)), encryption(None)),
        (policy(Some("{}")), policy(None)),
    ] {
        for (principal, limits) in [
            (ADMIN, with_state_bytes(0)),
            (tenant("ann"), Limits::default()),
        ] {
            let mut cluster = over_every_limit();
            cluster.apply(ADMIN, set.clone()).unwrap();
            cluster.limits = limits;
            assert_eq!(cluster.apply(principal, remove.clone()), Ok(()));
            assert_eq!(cluster.state.buckets.usage_of("eve").count, 1);
        }
    }
}

#[test]
fn buckets_of_restricted_root_accounts_count_toward_the_highest_use() {
    let mut cluster = Cluster::default();
    let principal = tenant(ROOT_PRINCIPAL);
    cluster.apply(principal, add_bucket("abc")).unwrap();
    let mut root_key = key(1, "", "");
    root_key.owner = None;
    cluster.apply(ADMIN, set_key(root_key, None)).unwrap();
    assert_eq!(cluster.state.highest_use(Limit::UserBuckets), 1);
    assert_eq!(cluster.state.highest_use(Limit::UserAccessKeys), 0);
}

/// Returns a cluster whose limits were lowered to zero.
fn over_every_limit() -> Cluster {
    let mut cluster = Cluster::new(Limits::default(), &["ann", "eve"]);
    let setup = [
        add_bucket("abc"),
        bucket_policy("abc", Some(" ".repeat(100))),
        add_key(1, "eve", ""),
        assign("eve", AssignMode::Attach, "readwrite"),
        join("eve"),
    ];
    for command in setup {
        cluster.apply(tenant("eve"), command).unwrap();
    }
    cluster.limits = Limits {
        state_bytes: 0,
        user_access_keys: 0,
        user_access_key_bytes: 0,
        user_buckets: 0,
        user_bucket_bytes: 0,
    };
    // Numbers in the records get more digits.
    cluster.index = 1 << 40;
    assert_eq!(
        cluster.apply(ADMIN, add_bucket("new")),
        Err(Limit::StateSize)
    );
    cluster
}

#[test]
fn tenants_can_remove_disable_and_revoke_when_every_limit_is_exceeded() {
    let cluster = over_every_limit();
    let group = || "staff".to_owned();
    let name = || "eve".to_owned();
    let enabled = false;
    let id = cluster.state.buckets["abc"].id().as_u64();
    let account = cluster
        .state
        .identities
        .service_accounts
        .values()
        .next()
        .unwrap()
        .clone();
    let bucket = || "abc".to_owned();
    let owner = RevocationTarget::User(name());
    let kind = "k".to_owned();
    let mut disabled = account.clone();
    let mut expiring = account.clone();
    disabled.enabled = false;
    expiring.expires_ms = Some(u64::MAX);
    let by_anyone = [
        set_key(disabled, Some(account.revision)),
        set_key(expiring, Some(account.revision)),
        identity(IdentityChange::RemoveServiceAccount {
            name: account.credential.access_key,
        }),
        identity(IdentityChange::EnableUser {
            name: name(),
            enabled,
        }),
        identity(IdentityChange::EnableGroup {
            name: group(),
            enabled,
        }),
        identity(IdentityChange::RemoveGroupMembers {
            group: group(),
            users: names("eve"),
        }),
        identity(IdentityChange::RevokeSessionsOfKind { owner, kind }),
        identity(IdentityChange::RevokeSessions {
            owner: Some(name()),
        }),
        identity(IdentityChange::RevokeFederatedSessions { name: Some(name()) }),
        identity(IdentityChange::RemoveUser { name: name() }),
        assign("eve", AssignMode::Detach, "readwrite"),
        bucket_policy("abc", None),
        Command::SetBucketQuota {
            name: bucket(),
            quota: Some(u64::MAX),
        },
        Command::SetVersioning {
            name: bucket(),
            versioning: Versioning::Suspended,
        },
        Command::BeginDeleteBucket { name: bucket(), id },
    ];
    for command in by_anyone {
        let result = cluster.clone().apply(tenant("eve"), command.clone());
        assert_eq!(result, Ok(()), "{command:?}");
    }
}

#[test]
fn administrators_can_deny_when_every_limit_is_exceeded() {
    let mut cluster = over_every_limit();
    let by_administrators = [
        bucket_policy("abc", Some(deny(20_000))),
        add_policy("deny", &deny(20_000)),
        assign("eve", AssignMode::Attach, "deny"),
        join("ann"),
    ];
    for command in by_administrators {
        assert_eq!(cluster.apply(ADMIN, command.clone()), Ok(()), "{command:?}");
    }
}

#[test]
fn revocations_by_several_users_do_not_widen_those_of_another() {
    let users = ["u1", "u2", "u3", "u4", "u5", "u6", "u7", "u8", "ann"];
    let mut cluster = Cluster::new(Limits::default(), &users);
    let revoke = |user: &str, number: usize| {
        let owner = RevocationTarget::User(user.to_owned());
        let kind = format!("{number:\"<128}");
        identity(IdentityChange::RevokeSessionsOfKind { owner, kind })
    };
    let ann = Owner::User("ann".to_owned());
    let since = cluster.state.identities.sessions_since(&ann, None);
    for user in users {
        for number in 0..128 {
            cluster.apply(tenant(user), revoke(user, number)).unwrap();
        }
    }
    assert_eq!(cluster.state.identities.sessions_since(&ann, None), since);
}

/// Returns a state with this many users, access keys and buckets. The last two have 1 KB policies.
fn cluster_with_entities(count: u64) -> Cluster {
    let policy = r#""Action":"s3:GetObject", "#.repeat(41);
    let mut cluster = Cluster::default();
    for number in 0..count {
        let name = format!("tenant-{number:020}");
        for command in [
            add_user(&name),
            assign(&name, AssignMode::Attach, "readonly"),
            add_key(number, &name, &policy),
            add_bucket(&name),
            bucket_policy(&name, Some(policy.clone())),
        ] {
            cluster.index += 1;
            cluster.state.apply(cluster.index, &command).unwrap();
        }
    }
    cluster
}

#[test]
fn default_limits_fit_100_000_users_keys_and_buckets() {
    let size = 100_000 * cluster_with_entities(1).state.size();
    assert!(
        size < Limits::default().get(Limit::TenantStateSize),
        "{size}"
    );
}

/// Compares the fastest of several runs, which a busy machine does not distort.
#[test]
fn a_change_does_not_take_time_linear_in_the_size_of_the_state() {
    let name = || "new".to_owned();
    let commands = [
        add_bucket("new"),
        bucket_policy("new", Some(deny(1000))),
        add_user("new"),
        add_key(u64::MAX, "new", ""),
        add_policy("new", "{}"),
        identity(IdentityChange::RemovePolicy { name: name() }),
        identity(IdentityChange::AddGroupMembers {
            group: name(),
            users: names("new"),
        }),
        identity(IdentityChange::RemoveUser { name: name() }),
        identity(IdentityChange::RemoveGroup { name: name() }),
    ];
    let [small, large] = [100, 5000].map(|count| {
        let base = cluster_with_entities(count);
        let mut fastest = commands.each_ref().map(|_| Duration::MAX);
        for _ in 0..30 {
            let mut cluster = base.clone();
            for (command, fastest) in commands.iter().zip(&mut fastest) {
                let started = Instant::now();
                cluster.apply(tenant("new"), command.clone()).unwrap();
                *fastest = started.elapsed().min(*fastest);
            }
        }
        fastest
    });
    for ((command, small), large) in commands.iter().zip(small).zip(large) {
        let bound = 10 * small.max(Duration::from_micros(20));
        assert!(large < bound, "{small:?} and {large:?}: {command:?}");
    }
}
