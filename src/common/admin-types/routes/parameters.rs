//! The kinds of parameters: how each is parsed, rendered and documented.
//!
//! A kind that is a plain type, such as `String` or `bool`, is also the type of its field. The
//! others exist only as types, and name the rules for a field of a plain type.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use s3_types::{ErrorCode, Query, S3Error, decode_path};
use types::{BucketName, parse_duration};

use super::{Route, Target};
use crate::history::MetricsSample;

/// A kind of parameter.
pub trait Parameter {
    /// The type of its field.
    type Value;
    /// Its type in the OpenAPI document.
    const SCHEMA: Schema;
    /// Whether the OpenAPI document requires it.
    const IS_REQUIRED: bool = false;

    /// Reads the parameter `name` of a request.
    ///
    /// # Errors
    ///
    /// Fails if it is missing or malformed, unless the kind tolerates that.
    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<Self::Value, S3Error>;

    /// Adds the parameter `name` to a request.
    fn render(value: &Self::Value, name: &str, target: &mut Target);

    /// Returns whether a path with this value belongs to the route at all.
    fn matches_path(_value: &str) -> bool {
        true
    }
}

/// The type of a parameter in the OpenAPI document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schema {
    /// Any text.
    String,
    /// A whole number.
    Integer,
    /// `true` or `false`.
    Boolean,
    /// Text that may be repeated.
    List,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// The document omits the parameter.
    Hidden,
}

/// A parameter of a row.
#[derive(Debug)]
pub struct Descriptor {
    /// Its name. For a kind that reads several, the documented names, separated by spaces.
    pub name: &'static str,
    /// See [`Parameter::SCHEMA`].
    pub schema: Schema,
    /// See [`Parameter::IS_REQUIRED`].
    pub is_required: bool,
    pub(super) matches_path: fn(&str) -> bool,
}

impl Descriptor {
    pub(super) const fn of<Kind: Parameter>(name: &'static str) -> Self {
        Self {
            name,
            schema: Kind::SCHEMA,
            is_required: Kind::IS_REQUIRED,
            matches_path: Kind::matches_path,
        }
    }
}

/// The unparsed parameters of a request; see [`Route::arguments`].
pub struct Arguments<'a> {
    pub(super) route: &'static Route,
    pub(super) path: Vec<(&'static str, &'a str)>,
    pub(super) query: &'a Query,
    pub(super) normalize_name: fn(&str) -> String,
}

impl Arguments<'_> {
    /// Returns the first value of a parameter.
    fn value(&self, name: &str) -> Option<&str> {
        let in_path = self.path.iter().find(|(key, _)| *key == name);
        in_path.map(|(_, value)| *value).or(self.query.value(name))
    }
}

/// Returns the error for an invalid parameter or field.
pub fn invalid_argument(message: impl Into<String>) -> S3Error {
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message.into())
}

/// Parses a bucket name.
///
/// # Errors
///
/// `InvalidBucketName` if it is not valid.
pub fn parse_bucket(name: &str) -> Result<BucketName, S3Error> {
    BucketName::parse(name).map_err(|_| ErrorCode::InvalidBucketName.into())
}

/// Splits a comma-separated list of names.
pub fn split_names(text: &str) -> BTreeSet<String> {
    let names = text.split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

fn invalid() -> S3Error {
    ErrorCode::XMinioAdminInvalidArgument.into()
}

fn non_empty(text: Option<&str>) -> Option<&str> {
    text.filter(|text| !text.is_empty())
}

fn parse_number<T: FromStr>(text: Option<&str>) -> Result<Option<T>, S3Error> {
    text.map(str::parse).transpose().map_err(|_| invalid())
}

fn always(value: &impl ToString) -> Option<String> {
    Some(value.to_string())
}

fn if_some<T: ToString>(value: &Option<T>) -> Option<String> {
    value.as_ref().map(T::to_string)
}

fn if_true(value: &bool) -> Option<String> {
    value.then(|| "true".to_owned())
}

/// Defines kinds that read one value: `Kind: Value, schema (required), parse, render;`.
macro_rules! kinds {
    ($(
        $($(#[$doc:meta])+ enum $marker:ident)? $(impl $plain:ty)?: $value:ty,
        $schema:ident $(($choices:expr))? $($required:ident)?, $parse:expr, $render:expr;
    )*) => {$(
        $($(#[$doc])+ pub enum $marker {})?

        impl Parameter for $($marker)? $($plain)? {
            type Value = $value;
            const SCHEMA: Schema = Schema::$schema $(($choices))?;
            $(const IS_REQUIRED: bool = matches!(stringify!($required).as_bytes(), b"required");)?

            fn parse(arguments: &Arguments<'_>, name: &str) -> Result<$value, S3Error> {
                let parse: fn(Option<&str>) -> Result<$value, S3Error> = $parse;
                parse(arguments.value(name))
            }

            fn render(value: &$value, name: &str, target: &mut Target) {
                let render: fn(&$value) -> Option<String> = $render;
                if let Some(text) = render(value) {
                    target.add(name, &text);
                }
            }
        }
    )*};
}

// In an `Option` of a plain type, an empty value counts as absent.
kinds! {
    impl String: String, String required,
        |text| non_empty(text).map(str::to_owned).ok_or_else(invalid), always;
    impl Option<String>: Option<String>, String,
        |text| Ok(non_empty(text).map(str::to_owned)), if_some;
    impl bool: bool, Boolean, |text| Ok(text == Some("true")), if_true;
    impl Option<u32>: Option<u32>, Integer, |text| parse_number(non_empty(text)), if_some;
    impl Option<u64>: Option<u64>, Integer, |text| parse_number(non_empty(text)), if_some;
    impl Option<Duration>: Option<Duration>, String,
        |text| non_empty(text).map(|text| parse_duration(text).ok_or_else(invalid)).transpose(),
        |time| time.map(|time| format!("{}s", time.as_secs_f64()));

    /// Text that is empty if it is missing. It is always sent, because MinIO's routes require that.
    enum OrEmpty: String, String, |text| Ok(text.unwrap_or_default().to_owned()), always;
    /// Required text whose absence the handler reports like any other unknown value.
    enum Unchecked: String, String required,
        |text| Ok(text.unwrap_or_default().to_owned()), always;
    /// Optional text for which an empty value is not the same as none, so that an unset shell
    /// variable cannot widen a request.
    enum Verbatim: Option<String>, String, |text| Ok(text.map(str::to_owned)), if_some;
    /// A comma-separated list.
    enum CommaList: BTreeSet<String>, String, |text| Ok(split_names(text.unwrap_or_default())),
        |names| Some(Vec::from_iter(names.iter().map(String::as_str)).join(","));
    /// A valid bucket name.
    enum Bucket: String, String required,
        |text| Ok(parse_bucket(text.unwrap_or_default())?.to_string()), always;
    impl Option<Bucket>: Option<String>, String,
        |text| non_empty(text).map(|name| Ok(parse_bucket(name)?.to_string())).transpose(), if_some;
    /// The address of a node.
    enum Node: String, String required,
        |text| non_empty(text).map(str::to_owned)
            .ok_or_else(|| invalid_argument("The parameter node is required.")),
        always;
    /// The rest of the path, which may be empty.
    enum Subpath: String, String required,
        |text| decode_path(text.unwrap_or_default()), always;

    /// A flag that is also sent if it is false, because MinIO's route requires that.
    enum ExplicitFlag: bool, Boolean, |text| Ok(text == Some("true")), always;
    /// A flag that makes a request safer, and so is set by any value except `false`.
    enum CautionFlag: bool, Boolean, |text| Ok(text.is_some_and(|text| text != "false")), if_true;
    /// A flag that is set by any value.
    enum Presence: bool, Choice(&["true"]), |text| Ok(text.is_some()), if_true;
    /// Whether the client requests the second version of the response.
    enum Version2: bool, Choice(&["2"]), |text| Ok(text == Some("2")),
        |is_set| is_set.then(|| "2".to_owned());
    /// Whether a report replaces the names of the nodes.
    enum Anonymize: bool, Choice(&["standard", "strict"]), |text| Ok(text == Some("strict")),
        |is_set| Some(if *is_set { "strict" } else { "standard" }.to_owned());

    /// A number of entries, which must not be empty.
    enum Count: Option<usize>, Integer, parse_number, if_some;
    /// A number that counts as absent if it is malformed.
    enum LenientNumber: Option<i64>, Integer, |text| Ok(parse_number(text).unwrap_or(None)), if_some;
    /// A number of days from now.
    enum DaysAhead: Option<u32>, Integer,
        |text| parse_number(text)
            .map_err(|_| invalid_argument("days-ahead must be a number of days.")),
        if_some;
    /// A number of seconds for which metrics are retained.
    enum Period: Option<u64>, Integer,
        |text| match parse_number(text) {
            Ok(seconds @ (None | Some(60..=MetricsSample::RETENTION_SECS))) => Ok(seconds),
            _ => Err(invalid_argument("The period must be between 60 and 86400 seconds.")),
        },
        if_some;
}

/// Defines enums that are their own kind: `Name (or DefaultVariant) (else "error message") { .. }`.
macro_rules! choices {
    ($(
        $(#[$attribute:meta])+
        $name:ident $(or $default:ident)? $(else $message:literal)? {
            $($(#[$doc:meta])+ $variant:ident = $word:literal,)+
        }
    )*) => {$(
        $(#[$attribute])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {$($(#[$doc])+ $variant,)+}

        impl $name {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Returns the value of the parameter.
            pub fn as_str(self) -> &'static str {
                match self {$(Self::$variant => $word,)+}
            }
        }

        impl Parameter for $name {
            type Value = Self;
            const SCHEMA: Schema = Schema::Choice(&[$($word),+]);
            const IS_REQUIRED: bool = stringify!($($default)?).is_empty();

            fn parse(arguments: &Arguments<'_>, name: &str) -> Result<Self, S3Error> {
                match arguments.value(name).unwrap_or_default() {
                    $($word => Ok(Self::$variant),)+
                    $("" => Ok(Self::$default),)?
                    _ => Err(match concat!($($message)?) {
                        "" => invalid(),
                        message => invalid_argument(message),
                    }),
                }
            }

            fn render(value: &Self, name: &str, target: &mut Target) {
                target.add(name, value.as_str());
            }

            fn matches_path(value: &str) -> bool {
                [$($word),+].contains(&value)
            }
        }
    )*};
}

choices! {
    /// The status of a user or group.
    AccountStatus {
        /// Its credentials and policies are in force.
        Enabled = "enabled",
        /// They are suspended.
        Disabled = "disabled",
    }
    /// The identity provider that manages a user or group.
    Realm {
        /// The built-in user database.
        Builtin = "builtin",
        /// An LDAP server.
        Ldap = "ldap",
    }
    /// The identity provider of the owner of a session.
    SessionRealm {
        /// The built-in user database.
        Builtin = "builtin",
        /// An LDAP server.
        Ldap = "ldap",
        /// An OIDC provider.
        Openid = "openid",
    }
    /// The types of access keys that a listing includes.
    #[derive(Default)]
    KeyTypes or All {
        /// Service accounts and sessions.
        #[default]
        All = "all",
        /// Only service accounts.
        ServiceAccounts = "svcacc-only",
        /// Only sessions.
        Sessions = "sts-only",
        /// Neither, so that only the users are listed.
        None = "users-only",
    }
    /// What usage is summed by.
    #[derive(Default)]
    UsageGrouping or Bucket else "Set `by` to `bucket`, `tag` or `user`." {
        /// Buckets.
        #[default]
        Bucket = "bucket",
        /// The tags of buckets.
        Tag = "tag",
        /// Users, with the buckets that they own.
        User = "user",
    }
    /// What becomes of the users of an OIDC provider's former issuer.
    FormerUsers else "Set `users` to `keep` or `remove`." {
        /// The subjects of both issuers are the same people.
        Keep = "keep",
        /// Their access keys and grants are removed.
        Remove = "remove",
    }
    /// The order of a bucket's prefixes. Sizes and counts are sorted largest first.
    #[derive(Default)]
    PrefixOrder or Size else "Set `sort` to `size`, `current`, `objects`, `noncurrent`, \
        `versions`, `markers`, `uploads`, `old`, `oldest`, `newest` or `name`." {
        /// By the size of all versions.
        #[default]
        Size = "size",
        /// By the size of the current versions.
        Current = "current",
        /// By their number.
        Objects = "objects",
        /// By the size of the noncurrent versions.
        Noncurrent = "noncurrent",
        /// By their number.
        Versions = "versions",
        /// By the number of delete markers.
        Markers = "markers",
        /// By the number of incomplete uploads.
        Uploads = "uploads",
        /// By the size of the versions that are at least 90 days old.
        Old = "old",
        /// The prefix with the oldest version first.
        Oldest = "oldest",
        /// The prefix with the newest version first.
        Newest = "newest",
        /// As in a listing.
        Name = "name",
    }
    /// An action on all server processes.
    ServiceCommand {
        /// Restarts the nodes.
        Restart = "restart",
        /// Stops the nodes.
        Stop = "stop",
        /// Pauses client requests.
        Freeze = "freeze",
        /// Resumes client requests.
        Unfreeze = "unfreeze",
    }
}

impl KeyTypes {
    /// Returns whether a listing includes service accounts.
    pub fn has_service_accounts(self) -> bool {
        matches!(self, Self::All | Self::ServiceAccounts)
    }

    /// Returns whether a listing includes sessions.
    pub fn has_sessions(self) -> bool {
        matches!(self, Self::All | Self::Sessions)
    }
}

/// The name of a user, group, policy or access key. The server normalizes a DN.
pub enum Name {}

impl Parameter for Name {
    type Value = String;
    const SCHEMA: Schema = Schema::String;
    const IS_REQUIRED: bool = true;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<String, S3Error> {
        <Option<Self>>::parse(arguments, name)?.ok_or_else(invalid)
    }

    fn render(value: &String, name: &str, target: &mut Target) {
        target.add(name, value);
    }
}

impl Parameter for Option<Name> {
    type Value = Option<String>;
    const SCHEMA: Schema = Schema::String;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<Option<String>, S3Error> {
        Ok(non_empty(arguments.value(name)).map(arguments.normalize_name))
    }

    fn render(value: &Option<String>, name: &str, target: &mut Target) {
        <Option<String>>::render(value, name, target);
    }
}

impl Parameter for BTreeSet<String> {
    type Value = Self;
    const SCHEMA: Schema = Schema::List;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<Self, S3Error> {
        let pairs = arguments.query.pairs().filter(|(key, _)| *key == name);
        Ok(pairs.map(|(_, value)| value.to_owned()).collect())
    }

    fn render(values: &Self, name: &str, target: &mut Target) {
        values.iter().for_each(|value| target.add(name, value));
    }
}

impl Parameter for BTreeSet<Name> {
    type Value = BTreeSet<String>;
    const SCHEMA: Schema = Schema::List;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<BTreeSet<String>, S3Error> {
        let names = <BTreeSet<String>>::parse(arguments, name)?;
        let names = names.iter().map(String::as_str);
        Ok(names.map(arguments.normalize_name).collect())
    }

    fn render(values: &BTreeSet<String>, name: &str, target: &mut Target) {
        <BTreeSet<String>>::render(values, name, target);
    }
}

/// A type of identity provider in a path. The handler knows the valid ones.
pub enum ProviderType {}

impl Parameter for ProviderType {
    type Value = String;
    const SCHEMA: Schema = Schema::Choice(&["openid", "ldap"]);
    const IS_REQUIRED: bool = true;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<String, S3Error> {
        let value = arguments.value(name).unwrap_or_default();
        Ok(value.trim_end_matches('/').to_owned())
    }

    fn render(value: &String, name: &str, target: &mut Target) {
        target.add(name, value);
    }

    fn matches_path(value: &str) -> bool {
        !value.strip_suffix('/').unwrap_or(value).contains('/')
    }
}

/// The name of an identity provider in a path.
pub enum ProviderName {}

impl Parameter for ProviderName {
    type Value = String;
    const SCHEMA: Schema = Schema::String;
    const IS_REQUIRED: bool = true;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<String, S3Error> {
        <String as Parameter>::parse(arguments, name)
    }

    fn render(value: &String, name: &str, target: &mut Target) {
        target.add(name, value);
    }

    fn matches_path(value: &str) -> bool {
        !value.is_empty()
    }
}

/// The names of all parameters that are `true` and have no field of their own.
pub enum OtherFlags {}

impl Parameter for OtherFlags {
    type Value = BTreeSet<String>;
    const SCHEMA: Schema = Schema::Boolean;

    fn parse(arguments: &Arguments<'_>, _: &str) -> Result<BTreeSet<String>, S3Error> {
        let has_field = |name| arguments.route.parameters.iter().any(|it| it.name == name);
        let pairs = arguments.query.pairs();
        let set = pairs.filter(|&(name, value)| value == "true" && !has_field(name));
        Ok(set.map(|(name, _)| name.to_owned()).collect())
    }

    fn render(names: &BTreeSet<String>, _: &str, target: &mut Target) {
        names.iter().for_each(|name| target.add(name, "true"));
    }
}

/// The flags of a rollout. A malformed one is rejected, so that a dry run never becomes an update.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RolloutFlags {
    /// Whether an update or rollback ends after staging.
    pub dry_run: bool,
    /// Whether to proceed if the layout cannot spare a node.
    pub confirm: bool,
    /// Whether to skip offline nodes and the availability gates.
    pub force: bool,
}

impl Parameter for RolloutFlags {
    type Value = Self;
    const SCHEMA: Schema = Schema::Boolean;

    fn parse(arguments: &Arguments<'_>, _: &str) -> Result<Self, S3Error> {
        let flag = |name| match arguments.value(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(invalid_argument(format!(
                "The parameter {name} must be true or false."
            ))),
        };
        Ok(Self {
            dry_run: flag("dry-run")?,
            confirm: flag("confirm")?,
            force: flag("force")?,
        })
    }

    fn render(flags: &Self, _: &str, target: &mut Target) {
        bool::render(&flags.dry_run, "dry-run", target);
        bool::render(&flags.confirm, "confirm", target);
        bool::render(&flags.force, "force", target);
    }
}

/// The [`RolloutFlags`] of a request that has no dry run.
pub enum ControlFlags {}

impl Parameter for ControlFlags {
    type Value = RolloutFlags;
    const SCHEMA: Schema = Schema::Boolean;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<RolloutFlags, S3Error> {
        let flags = Some(RolloutFlags::parse(arguments, name)?).filter(|flags| !flags.dry_run);
        flags.ok_or_else(|| invalid_argument("Only an update or a rollback has a dry run."))
    }

    fn render(flags: &RolloutFlags, name: &str, target: &mut Target) {
        RolloutFlags::render(flags, name, target);
    }
}

/// A parameter that the OpenAPI document omits.
pub struct Hidden<Kind>(PhantomData<Kind>);

impl<Kind: Parameter> Parameter for Hidden<Kind> {
    type Value = Kind::Value;
    const SCHEMA: Schema = Schema::Hidden;

    fn parse(arguments: &Arguments<'_>, name: &str) -> Result<Kind::Value, S3Error> {
        Kind::parse(arguments, name)
    }

    fn render(value: &Kind::Value, name: &str, target: &mut Target) {
        Kind::render(value, name, target);
    }
}
