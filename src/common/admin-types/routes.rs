//! The operations of the admin API. Each row of the table defines a [`Request`] type, from which
//! follow the route, the permission, the OpenAPI document and the client's call.
//!
//! # Examples
//!
//! ```
//! use admin_types::routes::{GetUser, Request};
//!
//! let request = GetUser { access_key: "ann".to_owned() };
//! assert_eq!((GetUser::ROUTE.method, GetUser::ROUTE.actions), ("GET", "GetUser"));
//! assert_eq!(request.target().query, [("accessKey".to_owned(), "ann".to_owned())]);
//! ```

pub mod body;
#[macro_use]
mod define;
pub mod parameters;
mod table;

use s3_types::{Query, S3Error};

use self::parameters::{Arguments, Descriptor};
pub use self::table::*;

/// The path prefix of API version 3, which all servers support.
pub const API_PREFIX: &str = "/minio/admin/v3/";

/// The parameters of one operation.
pub trait Request: Sized + Send + Sync + 'static {
    /// The row of the table.
    const ROUTE: &'static Route;
    /// The kind of request body, from [`body`].
    type Body;
    /// The kind of response body, from [`body`].
    type Response;

    /// Parses the parameters, in the order of the row.
    ///
    /// # Errors
    ///
    /// Returns the error for the first parameter that is missing or malformed.
    fn parse(arguments: &Arguments<'_>) -> Result<Self, S3Error>;

    /// Renders the parameters.
    fn target(&self) -> Target;
}

/// An operation of which each node executes a part.
pub trait OnNodes: Request {}

/// The path and query of a request, before percent-encoding.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    /// The absolute path.
    pub path: String,
    /// The names and values of the query parameters.
    pub query: Vec<(String, String)>,
}

impl Target {
    fn add(&mut self, name: &str, value: &str) {
        self.query.push((name.to_owned(), value.to_owned()));
    }

    /// Moves the parameters that the path names from the query into it. Their values stay text.
    fn fill_path(mut self) -> Self {
        let segments = self.path.split('/').map(|segment| {
            let name = segment
                .strip_prefix('{')
                .and_then(|it| it.strip_suffix('}'));
            match self
                .query
                .iter()
                .position(|(key, _)| Some(key.as_str()) == name)
            {
                Some(at) => self.query.remove(at).1,
                None => segment.to_owned(),
            }
        });
        self.path = Vec::from_iter(segments).join("/");
        self
    }
}

/// A row of the table.
#[derive(Debug)]
pub struct Route {
    /// The HTTP method.
    pub method: &'static str,
    /// The path below [`API_PREFIX`], or below `/minio/` if it starts with `kms/v1/`. A parameter
    /// in braces stands for one segment, or at the end for the rest of the path.
    pub path: &'static str,
    /// The parameters in the path and the query.
    pub parameters: &'static [Descriptor],
    /// How `actions` apply.
    pub permission: Permission,
    /// The policy actions that the router checks, separated by spaces. The default prefix is
    /// `admin:`.
    pub actions: &'static str,
    /// The actions that the handler checks in addition, always or for some requests.
    pub further_actions: &'static str,
    /// How the operation differs from the defaults.
    pub properties: &'static [Property],
}

/// Who may send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// A caller who is allowed one of the actions.
    AnyOf,
    /// Like `AnyOf`, unless a policy denies one of the actions.
    AnyOfUnlessDenied,
    /// A caller who is allowed the action that the handler selects. Nobody, if it selects none.
    Selected,
    /// Only the root credential. The action names the operation in the logs.
    Root,
    /// Only the credential that a standby has issued to its primary, if it is allowed the action.
    Primary,
    /// Every authenticated caller, whatever policies deny, except the holder of a share link.
    Anyone,
    /// Only the holder of a share link.
    Link,
}

/// A deviation from the default treatment of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Property {
    /// Changes nothing, although its method is not GET. Changes are logged, and are admitted as
    /// proposals.
    ReadOnly,
    /// Uses this node's copy of the cluster state if there is no Raft quorum. For the reads that
    /// operators and the console need then.
    WithoutQuorum,
    /// Is served while an import of MinIO's drives keeps clients out. For the routes that an
    /// operator needs to watch it and to remove its obstacles. None may read or change objects,
    /// buckets or identities.
    DuringImport,
    /// Has several steps, which a disconnect must not interrupt.
    OutlivesClient,
    /// The body may have 16 MiB instead of 256 KiB.
    LargeBody,
    /// The body is a release bundle. The request's signature need not cover it, because it has its
    /// own.
    BundleBody,
    /// The body is discarded as it arrives, so it need not be signed.
    DiscardsBody,
    /// Is a lookup in memory, which neither reads a body nor takes a slot for admin requests.
    Unmetered,
}

impl Route {
    /// Returns whether the row lists `property`.
    pub fn has(&self, property: Property) -> bool {
        self.properties.contains(&property)
    }

    /// Returns the absolute path, with its placeholders.
    pub fn full_path(&self) -> String {
        let is_kms = self.path.starts_with("kms/v1/");
        format!(
            "{}{}",
            if is_kms { "/minio/" } else { API_PREFIX },
            self.path
        )
    }

    /// Returns whether a request belongs to this route. `path` is the result of [`route_path`].
    pub fn matches(&self, method: &str, path: &str) -> bool {
        self.method == method && self.captures(path).is_some()
    }

    /// Returns the parameters of a request that [matches](Self::matches) this route.
    ///
    /// `normalize_name` is that of `auth`, which this crate does not import because the chain of
    /// dependencies would become too long.
    pub fn arguments<'a>(
        &'static self,
        path: &'a str,
        query: &'a Query,
        normalize_name: fn(&str) -> String,
    ) -> Arguments<'a> {
        Arguments {
            route: self,
            path: self.captures(path).unwrap_or_default(),
            query,
            normalize_name,
        }
    }

    /// Returns the names and values of the path parameters, or `None` for another path.
    fn captures<'a>(&self, mut path: &'a str) -> Option<Vec<(&'static str, &'a str)>> {
        let (mut pattern, mut captures) = (self.path, Vec::new());
        while let Some((literal, rest)) = pattern.split_once('{') {
            let name;
            (name, pattern) = rest.split_once('}')?;
            path = path.strip_prefix(literal)?;
            let value;
            (value, path) = path.split_at(match pattern {
                "" => path.len(),
                _ => path.find('/')?,
            });
            let parameter = self.parameters.iter().find(|it| it.name == name)?;
            captures.push((parameter.matches_path)(value).then_some((name, value))?);
        }
        (pattern == path).then_some(captures)
    }
}

/// Returns whether an absolute path belongs to the admin or KMS API, in any version.
pub fn is_admin_path(path: &str) -> bool {
    path.starts_with("/minio/admin/") || path.starts_with("/minio/kms/")
}

/// Returns the part of an absolute path that names the route, or `None` for another API version.
pub fn route_path(path: &str) -> Option<&str> {
    let kms_path = path.strip_prefix("/minio/");
    let kms_path = kms_path.filter(|path| path.starts_with("kms/v1/"));
    path.strip_prefix(API_PREFIX).or(kms_path)
}

/// Returns the route of a request with an absolute path.
pub fn find(method: &str, path: &str) -> Option<&'static Route> {
    let path = route_path(path)?;
    let mut routes = ROUTES.iter().copied();
    routes.find(|route| route.matches(method, path))
}

/// Returns the full names of the actions in a column of a [`Route`].
pub fn action_names(actions: &str) -> impl Iterator<Item = String> {
    actions.split_whitespace().map(|action| {
        let service = if action.contains(':') { "" } else { "admin:" };
        format!("{service}{action}")
    })
}
