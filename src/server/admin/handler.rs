//! What an operation implements beside its row in [`admin_types::routes`].

pub(crate) mod access;
pub(crate) mod bodies;

use admin_types::routes::{Property, Request};
use s3_types::S3Error;

use self::access::{Access, Caller};
use self::bodies::{Readable, Reply};
use crate::context::AdminContext;

/// Serves the requests of one row. The router calls the methods in the order of their declaration.
pub(crate) trait Handler: Request {
    /// Checks what the kinds of the parameters cannot, such as their combination.
    fn validate(&self) -> Result<(), S3Error> {
        Ok(())
    }

    /// Adjusts the row's permission, if that depends on the parameters or the caller.
    fn refine(&self, _: &Caller<'_>, _: &mut Access) {}

    /// Returns whether the request can change something.
    fn is_change(&self) -> bool {
        Self::ROUTE.method != "GET" && !Self::ROUTE.has(Property::ReadOnly)
    }

    /// Executes an authorized request. The router encodes the reply as the row specifies.
    fn handle(
        self,
        ctx: &AdminContext,
    ) -> impl Future<Output = Result<impl Reply<Self::Response>, S3Error>> + Send;

    /// Decodes the request body as the row specifies.
    fn read_body(
        ctx: &AdminContext,
    ) -> impl Future<Output = Result<<Self::Body as Readable>::Value, S3Error>> + Send
    where
        Self::Body: Readable,
    {
        <Self::Body as Readable>::read(ctx)
    }
}

/// Parses and validates `PATH?QUERY`, or only `?QUERY` for a row without path parameters.
#[cfg(test)]
pub(crate) fn parse_for_test<R: Handler>(target: &str) -> Result<R, s3_types::ErrorCode> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = s3_types::Query::parse(query).map_err(|error| error.code)?;
    let request = R::parse(&R::ROUTE.arguments(path, &query, auth::normalize_name));
    let request = request.and_then(|request| request.validate().map(|()| request));
    request.map_err(|error| error.code)
}
