//! `acl`: manages the ACLs of buckets and objects.

use clap::{Args, Subcommand};
use http::Method;
use s3_types::{access_control_policy, parse_acl};
use serde_json::json;

use crate::commands::selection::{Selected, SelectionArgs};
use crate::error::Error;
use crate::list::Depth;
use crate::session::Session;

const PRIVATE: &str = "private";
const PUBLIC_READ: &str = "public-read";

/// Subcommands of `acl`.
#[derive(Subcommand)]
pub(crate) enum AclCommand {
    /// Set the ACL of a bucket or of objects. Enable ACLs first, with `ownership set`.
    Set {
        #[command(flatten)]
        args: AclTargetArgs,
        /// public-read lets anonymous users download an object, or list a bucket.
        #[arg(value_parser = [PRIVATE, PUBLIC_READ])]
        acl: String,
    },
    /// Show the ACL of a bucket or of objects.
    Get(AclTargetArgs),
}

/// Selects the bucket or objects to operate on.
#[derive(Args)]
pub(crate) struct AclTargetArgs {
    #[command(flatten)]
    selection: SelectionArgs,
    /// ALIAS/BUCKET, or ALIAS/BUCKET/KEY.
    path: String,
}

impl AclCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Set { args, .. } | Self::Get(args)) = &self;
        let (_, target) = session.resolve_bucket(&args.path)?;
        let apply = async |selected: &Selected| self.apply(session, selected).await;
        args.selection
            .for_each(session, target, Depth::Recursive, apply)
            .await
    }

    async fn apply(&self, session: &Session, selected: &Selected) -> Result<(), Error> {
        let client = session.client(&selected.path.alias)?;
        let name = selected.path.to_string();
        let (acl, line) = match self {
            Self::Set { acl, .. } => {
                let document = access_control_policy(acl == PUBLIC_READ);
                let request = selected.request(Method::PUT, "acl").body(document);
                client.send(&request.with_content_md5()).await?;
                let line = format!("Set the ACL of {} to {acl}.", selected.quote(&name));
                (acl.as_str(), line)
            }
            Self::Get(_) => {
                let response = client.send(&selected.request(Method::GET, "acl")).await?;
                let is_public = parse_acl(&response.body)
                    .map_err(|error| Error::InvalidResponse(error.to_string()))?;
                let acl = if is_public { PUBLIC_READ } else { PRIVATE };
                (acl, format!("{acl:11}  {}", selected.columns(&name)))
            }
        };
        let record = json!({ "name": name, "versionID": selected.version_id(), "acl": acl });
        session.output.print(record, line)
    }
}
