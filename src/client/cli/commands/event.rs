//! `event`: manages a bucket's notification rules.
//!
//! Rules are not validated here, so that those of other servers survive an edit.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::routes::GetBucketEventStatus;
use clap::{Args, Subcommand, ValueEnum};
use http::Method;
use s3_client::{ApiRequest, S3Client, child_text};
use s3_types::{Document, Element, EventFilter, write_event_filter};
use serde_json::json;

use crate::error::Error;
use crate::session::Session;

const ROOT: &str = "NotificationConfiguration";
/// The service in an ARN, and the element that holds such an ARN.
const DESTINATIONS: [(&str, &str); 3] = [
    ("sqs", "Queue"),
    ("sns", "Topic"),
    ("lambda", "CloudFunction"),
];

/// A group of events, under its name in `mc`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum EventGroup {
    /// New objects, and changes of tags, retention and legal hold.
    Put,
    /// Deletions, including those by lifecycle rules.
    Delete,
    /// Reads.
    Get,
    /// New buckets.
    BucketCreation,
    /// Deleted buckets.
    BucketRemoval,
    /// Failed replication. MinIO also sends other results.
    Replica,
    /// Transitions and restores. Only MinIO sends them.
    Ilm,
    /// Scanner alerts. Only MinIO sends them.
    Scanner,
}

impl EventGroup {
    const DEFAULT: [Self; 3] = [Self::Put, Self::Delete, Self::Get];

    /// Returns the S3 event names of the group.
    pub(crate) fn event_names(self) -> &'static [&'static str] {
        match self {
            Self::Put => &["s3:ObjectCreated:*"],
            Self::Delete => &["s3:ObjectRemoved:*"],
            Self::Get => &["s3:ObjectAccessed:*"],
            Self::BucketCreation => &["s3:BucketCreated:*"],
            Self::BucketRemoval => &["s3:BucketRemoved:*"],
            Self::Replica => &["s3:Replication:*"],
            Self::Ilm => &["s3:ObjectRestore:*", "s3:ObjectTransition:*"],
            Self::Scanner => &["s3:Scanner:ManyVersions", "s3:Scanner:BigPrefix"],
        }
    }
}

/// Subcommands of `event`.
#[derive(Subcommand)]
pub(crate) enum EventCommand {
    /// Add a rule that sends events to a target.
    Add {
        /// ALIAS/BUCKET.
        path: String,
        /// The target, as listed by `admin info`.
        arn: String,
        #[command(flatten)]
        filter: FilterArgs,
        /// Succeed if the rule already exists.
        #[arg(short = 'p', long)]
        ignore_existing: bool,
    },
    /// List the rules.
    #[command(visible_alias = "ls")]
    List {
        /// ALIAS/BUCKET.
        path: String,
        /// Only list the rules of this target.
        arn: Option<String>,
        /// Also show whether each target is online.
        #[arg(long)]
        status: bool,
    },
    /// Remove the rules of a target, or all rules. With filter flags, remove only that rule.
    #[command(visible_alias = "rm")]
    Remove {
        /// ALIAS/BUCKET.
        path: String,
        /// The target.
        #[arg(required_unless_present = "force")]
        arn: Option<String>,
        #[command(flatten)]
        filter: FilterArgs,
        /// Without a target, remove all rules.
        #[arg(long)]
        force: bool,
    },
}

/// Flags that select the events of a rule.
#[derive(Args)]
pub(crate) struct FilterArgs {
    /// Kinds of events, separated by commas (default: put,delete,get).
    #[arg(long, value_delimiter = ',', requires = "arn")]
    event: Vec<EventGroup>,
    /// Only keys with this prefix.
    #[arg(long, requires = "arn")]
    prefix: Option<String>,
    /// Only keys with this suffix.
    #[arg(long, requires = "arn")]
    suffix: Option<String>,
}

impl FilterArgs {
    fn groups(&self) -> &[EventGroup] {
        if self.event.is_empty() {
            &EventGroup::DEFAULT
        } else {
            &self.event
        }
    }

    fn is_unset(&self) -> bool {
        self.event.is_empty() && self.prefix.is_none() && self.suffix.is_none()
    }

    fn to_filter(&self) -> EventFilter {
        let names = self.groups().iter().flat_map(|group| group.event_names());
        EventFilter {
            events: names.map(|name| (*name).to_owned()).collect(),
            prefix: self.prefix.clone().filter(|prefix| !prefix.is_empty()),
            suffix: self.suffix.clone().filter(|suffix| !suffix.is_empty()),
        }
    }
}

/// A rule with any kind of destination.
struct Rule {
    /// The element that holds the ARN, such as `Queue`.
    destination: &'static str,
    id: String,
    arn: String,
    filter: EventFilter,
}

/// A bucket's notification configuration.
struct Configuration {
    rules: Vec<Rule>,
    has_event_bridge: bool,
}

impl Rule {
    /// The server ignores the case of a target's ID.
    fn has_target(&self, arn: &str) -> bool {
        self.arn.eq_ignore_ascii_case(arn)
    }

    fn parse(element: &Element) -> Option<Self> {
        let name = element.name.strip_suffix("Configuration")?;
        let (_, destination) = DESTINATIONS
            .into_iter()
            .find(|(_, destination)| *destination == name)?;
        let key_rule = |name: &str| {
            let filter = element.child("Filter").ok()??;
            let mut rules = filter.child("S3Key").ok()??.children.iter();
            let rule = rules.find(|rule| child_text(rule, "Name").eq_ignore_ascii_case(name))?;
            Some(child_text(rule, "Value").to_owned()).filter(|value| !value.is_empty())
        };
        let events = element
            .children
            .iter()
            .filter(|child| child.name == "Event");
        let events = events.filter_map(|event| event.trimmed_text().ok());
        Some(Self {
            destination,
            id: child_text(element, "Id").to_owned(),
            arn: child_text(element, destination).to_owned(),
            filter: EventFilter {
                events: events.map(str::to_owned).collect(),
                prefix: key_rule("prefix"),
                suffix: key_rule("suffix"),
            },
        })
    }

    /// Returns whether the rule has this filter, with its events in any order.
    fn has_filter(&self, other: &EventFilter) -> bool {
        let own = &self.filter;
        (&own.prefix, &own.suffix) == (&other.prefix, &other.suffix)
            && BTreeSet::from_iter(&own.events) == BTreeSet::from_iter(&other.events)
    }

    fn print(&self, session: &Session, state: Option<&String>) -> Result<(), Error> {
        let filter = &self.filter;
        let mut line = format!("{}   {}   Filter: ", self.arn, filter.events.join(","));
        for (name, value) in [("prefix", &filter.prefix), ("suffix", &filter.suffix)] {
            line.extend(value.as_ref().map(|value| format!("{name}={value:?}")));
        }
        let mut record = json!({
            "id": self.id,
            "event": filter.events,
            "prefix": filter.prefix.as_deref().unwrap_or_default(),
            "suffix": filter.suffix.as_deref().unwrap_or_default(),
            "arn": self.arn,
        });
        if let Some(state) = state {
            line = format!("{line}   Target: {state}");
            record["targetState"] = json!(state);
        }
        session.output.print(record, line)
    }
}

impl Configuration {
    async fn fetch(client: &S3Client, bucket: &str) -> Result<Self, Error> {
        let request = ApiRequest::new(Method::GET, bucket, "").query("notification", "");
        let root = client.send(&request).await?.parse_xml(ROOT)?;
        Ok(Self {
            rules: root.children.iter().filter_map(Rule::parse).collect(),
            has_event_bridge: matches!(root.child("EventBridgeConfiguration"), Ok(Some(_))),
        })
    }

    async fn save(&self, session: &Session, client: &S3Client, bucket: &str) -> Result<(), Error> {
        let mut document = Document::new(ROOT);
        for rule in &self.rules {
            document.element(&format!("{}Configuration", rule.destination), |xml| {
                xml.optional("Id", Some(&*rule.id).filter(|id| !id.is_empty()));
                write_event_filter(xml, &rule.filter);
                xml.text(rule.destination, &rule.arn);
            });
        }
        if self.has_event_bridge {
            document.text("EventBridgeConfiguration", "");
        }
        let request = ApiRequest::new(Method::PUT, bucket, "").query("notification", "");
        let request = request.body(document.finish()).with_content_md5();
        session.send_and_warn(client, &request).await
    }

    /// Adds a rule. Returns `false` if it exists already.
    fn add(&mut self, arn: &str, filter: EventFilter) -> Result<bool, Error> {
        let service = arn.split(':').nth(2);
        let found = DESTINATIONS
            .iter()
            .find(|(known, _)| Some(*known) == service);
        let (_, destination) = found.ok_or_else(|| {
            Error::Usage(format!(
                "`{arn}` is not the ARN of a notification target; `admin info` lists them"
            ))
        })?;
        let is_same = |rule: &Rule| rule.has_target(arn) && rule.has_filter(&filter);
        let is_new = !self.rules.iter().any(is_same);
        self.rules.extend(is_new.then(|| Rule {
            destination,
            id: String::new(),
            arn: arn.to_owned(),
            filter,
        }));
        Ok(is_new)
    }

    /// Removes the selected rules of a target, or all rules.
    fn remove(&mut self, arn: Option<&str>, selection: &FilterArgs) -> Result<(), Error> {
        let before = self.rules.len();
        let filter = selection.to_filter();
        self.rules.retain(|rule| {
            let has_filter = selection.is_unset() || rule.has_filter(&filter);
            arn.is_some_and(|arn| !rule.has_target(arn) || !has_filter)
        });
        if arn.is_some() && self.rules.len() == before {
            let message = "no notification rule matches; use `event ls` to list them";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(())
    }
}

impl EventCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Add { path, .. } | Self::List { path, .. } | Self::Remove { path, .. }) = &self;
        let (client, remote) = session.resolve_bucket(path)?;
        if !remote.key.is_empty() {
            let message = "the path must be ALIAS/BUCKET; select keys with --prefix";
            return Err(Error::Usage(message.to_owned()));
        }
        let mut config = Configuration::fetch(&client, &remote.bucket).await?;
        match self {
            Self::List { arn, status, .. } => {
                let mut states = BTreeMap::new();
                if status {
                    let bucket = remote.bucket.clone();
                    let found = client.call(GetBucketEventStatus { bucket }).await?;
                    if found.is_incomplete {
                        session.warn("some nodes did not respond, and may not reach a target");
                    }
                    states = found.targets;
                }
                let is_selected =
                    |rule: &&Rule| arn.as_ref().is_none_or(|arn| rule.has_target(arn));
                let mut rules = config.rules.iter().filter(is_selected);
                rules.try_for_each(|rule| rule.print(session, states.get(&rule.arn)))
            }
            Self::Add {
                arn,
                filter,
                ignore_existing,
                ..
            } => {
                if config.add(&arn, filter.to_filter())? {
                    config.save(session, &client, &remote.bucket).await?;
                } else if !ignore_existing {
                    let message = "this rule exists already; use --ignore-existing to accept that";
                    return Err(Error::Usage(message.to_owned()));
                }
                let groups = filter
                    .groups()
                    .iter()
                    .filter_map(ValueEnum::to_possible_value);
                let record = json!({
                    "arn": arn,
                    "event": Vec::from_iter(groups.map(|group| group.get_name().to_owned())),
                    "prefix": filter.prefix.as_deref().unwrap_or_default(),
                    "suffix": filter.suffix.as_deref().unwrap_or_default(),
                });
                let line = format!("Successfully added {arn}");
                session.output.print(record, line)
            }
            Self::Remove { arn, filter, .. } => {
                config.remove(arn.as_deref(), &filter)?;
                config.save(session, &client, &remote.bucket).await?;
                let arn = arn.unwrap_or_default();
                let line = format!("Successfully removed {arn}");
                session.output.print(json!({ "arn": arn }), line)
            }
        }
    }
}
