//! `admin`: who may do what.

pub(super) mod config;
mod damage;
mod groups;
mod heal;
mod info;
pub(crate) mod key_info;
pub(crate) mod keys;
mod kms;
mod node_ca;
mod operations;
pub(crate) mod policies;
mod prometheus;
mod root;
mod trace;
mod users;

use clap::Subcommand;

use crate::commands::idp;
use crate::commands::quota::LegacyBucketCommand;
use crate::error::Error;
use crate::session::Session;

/// What is administrated.
#[derive(Subcommand)]
pub(crate) enum AdminCommand {
    /// Users, and the secrets by which they sign.
    #[command(subcommand, alias = "users")]
    User(users::UserCommand),
    /// Groups of users, which have policies together.
    #[command(subcommand)]
    Group(groups::GroupCommand),
    /// Policies, and who has them.
    #[command(subcommand)]
    Policy(policies::PolicyCommand),
    /// Access keys that users make for programs.
    #[command(subcommand)]
    Accesskey(keys::AccessKeyCommand),
    /// The credential that may do everything.
    #[command(subcommand)]
    Root(root::RootCommand),
    /// Rotate the CA that signs the node certificates.
    #[command(subcommand)]
    NodeCa(node_ca::NodeCaCommand),
    /// Master keys of encrypted objects.
    #[command(subcommand)]
    Kms(kms::KmsCommand),
    /// Settings that change while a deployment runs.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// What `idp` was called in old manuals.
    #[command(hide = true, subcommand)]
    Idp(idp::IdpCommand),
    /// What `quota` was in old manuals.
    #[command(hide = true, subcommand)]
    Bucket(LegacyBucketCommand),
    /// Say how a deployment is.
    Info(info::InfoArgs),
    /// Restart, stop or freeze all nodes.
    Service(operations::ServiceArgs),
    /// Look at objects, and mend them.
    Heal(heal::HealArgs),
    /// List, revert or delete object versions that heal cannot repair.
    #[command(subcommand)]
    Damage(damage::DamageCommand),
    /// Empty pools, and hear how far that is.
    #[command(alias = "decom")]
    Decommission(operations::DecommissionArgs),
    /// Spread objects over all pools, and hear how far that is.
    Rebalance(operations::RebalanceArgs),
    /// List, empty and balance pools.
    Pool(operations::PoolArgs),
    /// Keep settings of buckets, or users and policies, in a file, and take them from one.
    Cluster(operations::ClusterArgs),
    /// Show requests as they are answered.
    Trace(trace::TraceArgs),
    /// What looks at all objects, again and again.
    #[command(subcommand)]
    Scanner(trace::ScannerCommand),
    /// Show what the nodes log.
    #[command(alias = "console")]
    Logs(trace::LogsArgs),
    /// Have Prometheus read the metrics of a server.
    #[command(subcommand)]
    Prometheus(prometheus::PrometheusCommand),
}

impl AdminCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::User(subcommand) => subcommand.run(session).await,
            Self::Group(subcommand) => subcommand.run(session).await,
            Self::Policy(subcommand) => subcommand.run(session).await,
            Self::Accesskey(subcommand) => subcommand.run(session, "builtin").await,
            Self::Root(subcommand) => subcommand.run(session).await,
            Self::NodeCa(command) => command.run(session).await,
            Self::Kms(subcommand) => subcommand.run(session).await,
            Self::Config(subcommand) => subcommand.run(session).await,
            Self::Idp(subcommand) => subcommand.run(session).await,
            Self::Bucket(subcommand) => subcommand.run(session).await,
            Self::Info(info) => info.run(session).await,
            Self::Service(service) => service.run(session).await,
            Self::Heal(heal) => heal.run(session).await,
            Self::Damage(command) => command.run(session).await,
            Self::Decommission(decommission) => decommission.run(session).await,
            Self::Rebalance(rebalance) => rebalance.run(session).await,
            Self::Pool(pool) => pool.run(session).await,
            Self::Cluster(cluster) => cluster.run(session).await,
            Self::Trace(trace) => trace.run(session).await,
            Self::Logs(logs) => logs.run(session).await,
            Self::Prometheus(subcommand) => subcommand.run(session).await,
            Self::Scanner(subcommand) => subcommand.run(session).await,
        }
    }
}
