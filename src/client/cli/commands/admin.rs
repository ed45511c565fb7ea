//! `admin`: deployment and IAM administration.

mod access;
mod apply;
mod audit;
pub(super) mod config;
mod damage;
mod drive_groups;
mod events;
mod fault_map;
mod groups;
mod heal;
mod history;
mod import;
pub(crate) mod info;
pub(super) mod jobs;
pub(crate) mod key_info;
pub(crate) mod keys;
mod kms;
mod layout;
mod node_ca;
mod operations;
mod parity;
pub(crate) mod policies;
mod prometheus;
mod root;
mod secret;
mod tenants;
mod trace;
mod update;
mod usage;
mod users;

use admin_types::routes::parameters::SessionRealm;
use clap::Subcommand;
use futures_util::FutureExt;

use crate::commands::idp;
use crate::commands::minio_features::SiteReplicationCommand;
use crate::commands::quota::LegacyBucketCommand;
use crate::error::Error;
use crate::session::Session;

/// Subcommands of `admin`.
#[derive(Subcommand)]
pub(crate) enum AdminCommand {
    /// Manage users.
    #[command(subcommand, alias = "users")]
    User(users::UserCommand),
    /// Manage groups.
    #[command(subcommand)]
    Group(groups::GroupCommand),
    /// Manage policies and their attachments.
    #[command(subcommand)]
    Policy(policies::PolicyCommand),
    /// Manage access keys (service accounts).
    #[command(subcommand)]
    Accesskey(keys::AccessKeyCommand),
    /// Create and update the buckets, policies, users, groups and settings of a setup file.
    Apply(apply::ApplyArgs),
    /// Show the identity and permissions of an alias.
    Whoami(access::WhoamiArgs),
    /// Explain and review access decisions.
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Show how many failures the deployment tolerates, or simulate some.
    FaultTolerance(fault_map::FaultMapArgs),
    /// Show request, traffic and resource metrics of up to the last 24 hours.
    MetricsHistory(history::HistoryArgs),
    /// Show, pause and throttle background jobs, such as heal, scrub and lifecycle.
    Jobs(jobs::JobsArgs),
    /// Limit the request rate and bandwidth of users and buckets.
    #[command(subcommand)]
    Limit(tenants::LimitCommand),
    /// Show the busiest users or buckets.
    Top(tenants::TopArgs),
    /// Report stored data, requests and traffic of the last 13 months.
    #[command(subcommand)]
    Usage(usage::UsageCommand),
    /// Manage the root credential.
    #[command(subcommand)]
    Root(root::RootCommand),
    /// Rotate the CA that signs the node certificates.
    #[command(subcommand)]
    NodeCa(node_ca::NodeCaCommand),
    /// Rotate the cluster secret, after a leak or the removal of a node.
    #[command(subcommand)]
    Secret(secret::SecretCommand),
    /// Manage master keys for object encryption.
    #[command(subcommand)]
    Kms(kms::KmsCommand),
    /// Manage runtime settings.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Show the notification targets and their backlogs, or discard a backlog.
    #[command(subcommand)]
    Event(events::EventCommand),
    /// Legacy name of `idp`.
    #[command(hide = true, subcommand)]
    Idp(idp::IdpCommand),
    /// Legacy form of `quota`.
    #[command(hide = true, subcommand)]
    Bucket(LegacyBucketCommand),
    /// Show the status of a deployment.
    Info(info::InfoArgs),
    /// Restart, stop or freeze all nodes.
    Service(operations::ServiceArgs),
    /// Update the nodes to a new release, one at a time.
    ///
    /// Without a bundle, the server downloads the one at its SARSEN_UPDATE_URL. The update
    /// continues if this command is interrupted.
    Update(update::UpdateArgs),
    /// Take a node out of service for maintenance, or return it.
    #[command(subcommand)]
    Node(update::NodeCommand),
    /// Check objects and repair missing or damaged shards.
    Heal(heal::HealArgs),
    /// List, revert or delete object versions that heal cannot repair.
    #[command(subcommand)]
    Damage(damage::DamageCommand),
    /// Add, drain and remove nodes and drives without a restart.
    #[command(subcommand)]
    Layout(layout::LayoutCommand),
    /// Change the parity of stored objects.
    #[command(subcommand)]
    Parity(parity::ParityCommand),
    /// Follow the import of the MinIO drives that the server was started on, and free them.
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// List drive groups (MinIO's pools), or move all data off one.
    #[command(alias = "decom")]
    Decommission(drive_groups::DecommissionArgs),
    /// Even out the fill of the drives, and show the progress.
    Rebalance(drive_groups::RebalanceArgs),
    /// Export and import bucket settings or IAM data.
    Cluster(operations::ClusterArgs),
    /// Show the site replication of a MinIO server. For Sarsen, see `standby`.
    #[command(subcommand)]
    Replicate(SiteReplicationCommand),
    /// Search and verify the history of changes and denials.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Stream a live trace of requests.
    Trace(trace::TraceArgs),
    /// Monitor background scans.
    #[command(subcommand)]
    Scanner(trace::ScannerCommand),
    /// Stream server logs.
    #[command(alias = "console")]
    Logs(trace::LogsArgs),
    /// Set up Prometheus scraping and print metrics.
    #[command(subcommand)]
    Prometheus(prometheus::PrometheusCommand),
}

impl AdminCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::User(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Group(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Policy(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Accesskey(subcommand) => {
                subcommand
                    .run(session, SessionRealm::Builtin)
                    .boxed_local()
                    .await
            }
            Self::Apply(command) => command.run(session).boxed_local().await,
            Self::Whoami(command) => command.run(session).boxed_local().await,
            Self::Access(command) => command.run(session).boxed_local().await,
            Self::FaultTolerance(command) => command.run(session).boxed_local().await,
            Self::MetricsHistory(command) => command.run(session).boxed_local().await,
            Self::Jobs(command) => command.run(session).boxed_local().await,
            Self::Limit(command) => command.run(session).boxed_local().await,
            Self::Top(command) => command.run(session).boxed_local().await,
            Self::Usage(command) => command.run(session).boxed_local().await,
            Self::Root(subcommand) => subcommand.run(session).boxed_local().await,
            Self::NodeCa(command) => command.run(session).boxed_local().await,
            Self::Secret(command) => command.run(session).boxed_local().await,
            Self::Kms(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Config(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Event(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Idp(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Bucket(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Info(info) => info.run(session).boxed_local().await,
            Self::Service(service) => service.run(session).boxed_local().await,
            Self::Update(update) => update.run(session).boxed_local().await,
            Self::Node(command) => command.run(session).boxed_local().await,
            Self::Heal(heal) => heal.run(session).boxed_local().await,
            Self::Damage(command) => command.run(session).boxed_local().await,
            Self::Parity(command) => command.run(session).boxed_local().await,
            Self::Import(command) => command.run(session).boxed_local().await,
            Self::Layout(command) => command.run(session).boxed_local().await,
            Self::Decommission(decommission) => decommission.run(session).boxed_local().await,
            Self::Rebalance(rebalance) => rebalance.run(session).boxed_local().await,
            Self::Cluster(cluster) => cluster.run(session).boxed_local().await,
            Self::Replicate(command) => command.run(session).boxed_local().await,
            Self::Audit(command) => command.run(session).boxed_local().await,
            Self::Trace(trace) => trace.run(session).boxed_local().await,
            Self::Logs(logs) => logs.run(session).boxed_local().await,
            Self::Prometheus(subcommand) => subcommand.run(session).boxed_local().await,
            Self::Scanner(subcommand) => subcommand.run(session).boxed_local().await,
        }
    }
}
