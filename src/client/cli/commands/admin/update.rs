//! `admin update` and `admin node`: start, control and follow rollouts.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin_types::routes::parameters::RolloutFlags;
use admin_types::routes::{
    CancelUpdate, DrainNode, FinalizeUpdate, GetUpdateStatus, PauseUpdate, ResumeUpdate,
    RollBackUpdate, StartUpdate, UndrainNode,
};
use admin_types::update::{NodeUpdateStatus, RolloutStatus, UpdateStatus};
use clap::{Args, Subcommand};
use s3_client::S3Client;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::input::ask_to_continue;
use crate::output::{Output, format_size};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time limit for one status request, which waits while its node restarts.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the server may be unreachable before the client stops following a rollout.
const UNREACHABLE_MAX: Duration = Duration::from_secs(600);

/// A parsed status, and the original for `--json` output.
type Document = (UpdateStatus, Value);

/// Arguments of `admin update`.
#[derive(Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct UpdateArgs {
    #[command(subcommand)]
    command: Option<UpdateCommand>,
    /// Server alias.
    #[arg(required = true)]
    alias: Option<String>,
    #[command(flatten)]
    release: ReleaseArgs,
    /// Update to this version without a bundle, if all nodes run from images or packages.
    #[arg(long, value_name = "VERSION", conflicts_with = "bundle")]
    image: Option<String>,
}

#[derive(Args, Default, PartialEq)]
struct ReleaseArgs {
    /// Release bundle. The server downloads a URL, and this client uploads a file.
    #[arg(value_name = "URL|FILE")]
    bundle: Option<String>,
    /// Stage and check the release on all nodes, but restart none.
    #[arg(long)]
    dry_run: bool,
    /// Return at once instead of showing the progress.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    gates: GateArgs,
}

/// The flags that relax the gates of a rollout.
#[derive(Args, Default, PartialEq)]
pub(crate) struct GateArgs {
    /// Proceed without asking if the layout cannot spare a node.
    #[arg(short, long)]
    yes: bool,
    /// Skip offline nodes, and do not wait for healing or quorum. Requests may fail.
    #[arg(long)]
    force: bool,
}

#[derive(Subcommand)]
enum UpdateCommand {
    /// Show each node's version, and the progress of an update, restart or drain.
    Status {
        /// Server alias.
        alias: String,
        /// Show the progress until the rollout ends.
        #[arg(short, long)]
        watch: bool,
    },
    /// Stop after the node that is restarting.
    Pause {
        /// Server alias.
        alias: String,
    },
    /// Continue a paused or halted rollout, starting with the node that failed.
    Resume {
        /// Server alias.
        alias: String,
        /// Skip offline nodes, and do not wait for healing or quorum. Requests may fail.
        #[arg(long)]
        force: bool,
        /// Return at once instead of showing the progress.
        #[arg(long)]
        no_wait: bool,
    },
    /// End the rollout after the node that is restarting. Updated nodes stay updated.
    Cancel {
        /// Server alias.
        alias: String,
    },
    /// Return all nodes to the previous version, one at a time.
    ///
    /// A bundle is needed only if a node no longer has the previous binary.
    Rollback {
        /// Server alias.
        alias: String,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Enable the storage formats of the running release. No rollback is possible afterwards.
    Finalize {
        /// Server alias.
        alias: String,
    },
}

/// Subcommands of `admin node`.
#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// Wait until the cluster can spare a node, then fail its readiness probe and move its leases.
    /// This is for maintenance. To move its data away, use `admin layout apply --drain`.
    Drain {
        /// Server alias.
        alias: String,
        /// The node's HOST or HOST:PORT.
        node: String,
        #[command(flatten)]
        gates: GateArgs,
    },
    /// Return a drained node to service.
    Undrain {
        /// Server alias.
        alias: String,
        /// The node's HOST or HOST:PORT.
        node: String,
    },
}

impl UpdateArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let open = |alias| RolloutClient::new(session, alias);
        let Some(command) = &self.command else {
            let client = open(self.alias.as_deref().unwrap_or_default())?;
            let image = self.image.as_deref().unwrap_or_default();
            return client
                .start(Direction::Update { image }, &self.release)
                .await;
        };
        if self.alias.is_some() || self.image.is_some() || self.release != ReleaseArgs::default() {
            return Err(Error::Usage(
                "put the alias and the options after the subcommand".to_owned(),
            ));
        }
        let alias = match command {
            UpdateCommand::Status { alias, watch } => {
                let client = open(alias)?;
                return client.show(client.status().await?, *watch).await;
            }
            UpdateCommand::Rollback { alias, release } => {
                let client = open(alias)?;
                if !release.dry_run {
                    client.pause_running_update().await?;
                }
                return client.start(Direction::Rollback, release).await;
            }
            UpdateCommand::Resume {
                alias,
                force,
                no_wait,
            } => {
                let client = open(alias)?;
                let flags = RolloutFlags {
                    force: *force,
                    ..Default::default()
                };
                let call = client.client.call(ResumeUpdate { flags });
                let document = call.or_query("force", "false").document().await?;
                return client.show(document, !no_wait).await;
            }
            UpdateCommand::Pause { alias }
            | UpdateCommand::Cancel { alias }
            | UpdateCommand::Finalize { alias } => alias,
        };
        let rollouts = open(alias)?;
        let call = match command {
            UpdateCommand::Pause { .. } => rollouts.client.call(PauseUpdate::default()),
            UpdateCommand::Cancel { .. } => rollouts.client.call(CancelUpdate::default()),
            _ => rollouts.client.call(FinalizeUpdate::default()),
        };
        rollouts.show(call.document().await?, false).await
    }
}

impl NodeCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Drain { alias, node, .. } | Self::Undrain { alias, node }) = &self;
        let rollouts = RolloutClient::new(session, alias)?;
        let (client, node) = (&rollouts.client, node.clone());
        let (call, follow) = match &self {
            Self::Drain { gates, .. } => {
                let flags = gates.flags(false);
                (client.call(DrainNode { node, flags }), true)
            }
            Self::Undrain { .. } => {
                let flags = RolloutFlags::default();
                (client.call(UndrainNode { node, flags }), false)
            }
        };
        rollouts.show(call.document().await?, follow).await
    }
}

impl GateArgs {
    pub(super) fn flags(&self, dry_run: bool) -> RolloutFlags {
        RolloutFlags {
            dry_run,
            confirm: self.yes,
            force: self.force,
        }
    }
}

/// Where a rollout leads. `image` is the value of `--image`, or empty.
#[derive(Clone, Copy)]
enum Direction<'a> {
    Update { image: &'a str },
    Rollback,
}

/// Sends the rollout requests of one alias, and prints their results.
pub(super) struct RolloutClient<'a> {
    session: &'a Session,
    alias: &'a str,
    client: Arc<S3Client>,
}

impl<'a> RolloutClient<'a> {
    pub(super) fn new(session: &'a Session, alias: &'a str) -> Result<Self, Error> {
        let client = session.client(&session.parse_remote(alias)?.alias)?;
        Ok(Self {
            session,
            alias,
            client,
        })
    }

    pub(super) async fn status(&self) -> Result<Document, Error> {
        Ok(self
            .client
            .call(GetUpdateStatus::default())
            .document()
            .await?)
    }

    async fn start(&self, direction: Direction<'_>, release: &ReleaseArgs) -> Result<(), Error> {
        let (status, _) = self.status().await?;
        let mut flags = release.gates.flags(release.dry_run);
        let (mut url, mut bundle, mut upload_notice) = (None, Vec::new(), None);
        match &release.bundle {
            Some(location) if location.contains("://") => url = Some(location.clone()),
            Some(path) => {
                bundle =
                    fs::read(path).map_err(|error| Error::Usage(format!("`{path}`: {error}")))?;
                release::Bundle::parse(&bundle)
                    .map_err(|error| Error::Usage(format!("`{path}`: {error}")))?;
                upload_notice = Some(format!(
                    "Uploading {path} ({})",
                    format_size(bundle.len() as u64)
                ));
            }
            None => {}
        }
        let send = |flags, bundle| {
            let (client, url) = (&self.client, url.clone());
            let call = match direction {
                Direction::Update { image } => {
                    let image = Some(image.to_owned());
                    client.call_raw(StartUpdate { url, image, flags }, bundle)
                }
                Direction::Rollback => {
                    let image = None;
                    client.call_raw(RollBackUpdate { url, image, flags }, bundle)
                }
            };
            call.or_query("dry-run", "false").document()
        };
        match status.downtime_warning.filter(|_| status.enabled) {
            Some(warning) if release.dry_run || release.gates != GateArgs::default() => {
                Output::print_warning(&self.session.program, &warning);
            }
            Some(warning) => {
                // The server checks that it has a release before it requires the confirmation.
                if release.bundle.is_none() && status.available_version.is_none() {
                    match send(flags, Vec::new()).await {
                        Err(error) if error.to_string().contains(&warning) => {}
                        result => return self.show(result?, !release.no_wait).await,
                    }
                }
                confirm(&warning)?;
                flags.confirm = true;
            }
            None => {}
        }
        if let Some(notice) = upload_notice {
            self.print_progress(&notice)?;
        }
        self.show(send(flags, bundle).await?, !release.no_wait)
            .await
    }

    /// Waits for the current turn on behalf of the server, which may be the node that restarts.
    async fn pause_running_update(&self) -> Result<(), Error> {
        let mut document = self.status().await?;
        let rollout = document.0.rollout.as_ref();
        let Some(update) =
            rollout.filter(|rollout| rollout.kind == "update" && rollout.state != "staging")
        else {
            return Ok(());
        };
        if update.state == "running" {
            document = self.client.call(PauseUpdate::default()).document().await?;
        }
        self.follow(document, false).await.map(drop)
    }

    /// Prints the status. With `follow`, first waits for the end of the rollout, and fails unless
    /// that is a success.
    async fn show(&self, mut document: Document, follow: bool) -> Result<(), Error> {
        if follow {
            document = self.follow(document, self.session.output.json).await?;
        }
        let (status, json) = document;
        self.session
            .output
            .print(json, format_status(&status, self.alias))?;
        if follow {
            check_success(&status)
        } else {
            Ok(())
        }
    }

    /// Prints each change until the rollout ends, and returns the final status.
    pub(super) async fn follow(
        &self,
        mut document: Document,
        print_json: bool,
    ) -> Result<Document, Error> {
        let id = document.0.rollout.as_ref().map(|rollout| rollout.id);
        let mut printed = Vec::new();
        let mut last_response = Instant::now();
        while let Some(rollout) = document.0.rollout.as_ref() {
            if Some(rollout.id) > id {
                return Err(Error::Usage(format!(
                    "a {} has started in the meantime: check `admin update status`",
                    rollout.kind
                )));
            }
            if !rollout.in_progress {
                break;
            }
            let nodes = document
                .0
                .nodes
                .iter()
                .filter(|node| !node.phase.is_empty());
            let nodes = nodes.map(|node| format!("{}: {}", node.address, node.phase));
            let lines: Vec<String> = nodes.chain([rollout.message.clone()]).collect();
            if print_json && lines != printed {
                self.session.output.print(document.1.clone(), "")?;
            }
            for line in lines
                .iter()
                .filter(|line| !line.is_empty() && !printed.contains(*line))
            {
                self.print_progress(line)?;
            }
            printed = lines;
            sleep(POLL_INTERVAL).await;
            let is_overdue = last_response.elapsed() > UNREACHABLE_MAX;
            match timeout(POLL_TIMEOUT, self.status()).await {
                // A node that is cut off may still report an earlier rollout.
                Ok(Ok(latest)) if latest.0.rollout.as_ref().map(|rollout| rollout.id) >= id => {
                    document = latest;
                    last_response = Instant::now();
                }
                Ok(Err(error)) if is_overdue || !error.is_retryable() => return Err(error),
                _ if is_overdue => {
                    return Err(Error::Usage("the server does not respond: check `admin update status` through another node".to_owned()));
                }
                _ => {}
            }
        }
        Ok(document)
    }

    fn print_progress(&self, line: &str) -> Result<(), Error> {
        let output = self.session.output;
        if output.json || output.quiet {
            Ok(())
        } else {
            output.print_line(line)
        }
    }
}

/// Fails if the rollout has ended without reaching its goal.
pub(super) fn check_success(status: &UpdateStatus) -> Result<(), Error> {
    match &status.rollout {
        Some(RolloutStatus {
            kind,
            state,
            message,
            ..
        }) if !matches!(&**state, "done" | "rolled-back") => {
            let text = format!("the {kind} is {state}: {message}");
            Err(Error::Usage(text.trim_end_matches([':', ' ']).to_owned()))
        }
        _ => Ok(()),
    }
}

fn confirm(warning: &str) -> Result<(), Error> {
    if ask_to_continue(warning)? {
        return Ok(());
    }
    Err(Error::Usage(format!("{warning}: confirm with --yes")))
}

fn format_status(status: &UpdateStatus, alias: &str) -> String {
    let mut lines = vec![
        status
            .rollout
            .as_ref()
            .map_or("No update has run.".to_owned(), format_rollout),
    ];
    let width = status
        .nodes
        .iter()
        .map(|node| node.address.len())
        .max()
        .unwrap_or(0);
    lines.extend(status.nodes.iter().map(|node| format_node(node, width)));
    lines.push(format!("Format level: {}", status.format_level));
    lines.extend(
        status
            .available_version
            .iter()
            .map(|version| format!("Version {version} is available.")),
    );
    let mut suggest = |purpose: &str, command: &str| {
        lines.push(format!(
            "To {purpose}: sarsen admin update {command} {alias}"
        ));
    };
    if status
        .rollout
        .as_ref()
        .is_some_and(|rollout| !rollout.dry_run && matches!(&*rollout.state, "paused" | "halted"))
    {
        suggest("continue", "resume");
        suggest("give up", "cancel");
    } else if status.can_finalize {
        suggest("keep this version permanently", "finalize");
    }
    if let Some(version) = &status.rollback_version {
        suggest(&format!("return to {version}"), "rollback");
    }
    lines.join("\n")
}

fn format_rollout(rollout: &RolloutStatus) -> String {
    let RolloutStatus {
        kind,
        state,
        message,
        ..
    } = rollout;
    let target = rollout
        .version
        .as_ref()
        .map(|version| format!(" to {version}"))
        .unwrap_or_default();
    let dry_run = if rollout.dry_run { " (dry run)" } else { "" };
    let mut line = format!("{kind}{target}{dry_run}: {state}");
    if let Some(first) = line.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    if message.is_empty() {
        line
    } else {
        format!("{line}; {message}")
    }
}

fn format_node(node: &NodeUpdateStatus, width: usize) -> String {
    let version = if node.online {
        &node.version
    } else {
        "offline"
    };
    let notes = [
        (node.leader, "leader"),
        (node.drained, "drained"),
        (node.external, "image or package"),
    ];
    let notes: Vec<&str> = notes
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, note)| *note)
        .collect();
    let line = format!(
        "  {:width$}  {version:8}  {:10}  {}",
        node.address,
        node.phase,
        notes.join(", ")
    );
    line.trim_end().to_owned()
}
