//! Joins each row of the table with its handler. A row without a handler does not compile.

use admin_types::routes::parameters::Arguments;
use admin_types::routes::{self, Route};
use auth::normalize_name;
use futures_util::future::BoxFuture;
use s3_types::{Query, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::handler::bodies::Reply;
use crate::response::AdminResponse;
use crate::unsupported::unknown_route_error;

/// A parsed request of any row.
pub(crate) trait Operation: Send + Sync {
    fn route(&self) -> &'static Route;

    /// Returns the permission that `caller` needs.
    fn access(&self, caller: &Caller<'_>) -> Access;

    /// See [`Handler::is_change`].
    fn is_change(&self) -> bool;

    /// Runs the handler. It is boxed, so that the compiler does not merge them all into one
    /// function.
    fn run(self: Box<Self>, ctx: &AdminContext) -> BoxFuture<'_, Result<AdminResponse, S3Error>>;
}

impl<R: Handler> Operation for R {
    fn route(&self) -> &'static Route {
        R::ROUTE
    }

    fn access(&self, caller: &Caller<'_>) -> Access {
        let mut access = Access::of(R::ROUTE, caller);
        self.refine(caller, &mut access);
        access
    }

    fn is_change(&self) -> bool {
        Handler::is_change(self)
    }

    fn run(self: Box<Self>, ctx: &AdminContext) -> BoxFuture<'_, Result<AdminResponse, S3Error>> {
        Box::pin(async move { Reply::<R::Response>::encode(R::handle(*self, ctx).await?) })
    }
}

type Parser = fn(&Arguments<'_>) -> Result<Box<dyn Operation>, S3Error>;

fn parse_as<R: Handler>(arguments: &Arguments<'_>) -> Result<Box<dyn Operation>, S3Error> {
    let request = R::parse(arguments)?;
    request.validate()?;
    Ok(Box::new(request))
}

macro_rules! parsers {
    ($($name:ident $(: $marker:ident)?,)*) => {
        /// The parser of each row, in the order of [`routes::ROUTES`].
        const PARSERS: &[Parser] = &[$(parse_as::<routes::$name>),*];
    };
}
admin_types::with_all_requests!(parsers);

/// Routes a request, and parses its parameters. `path` is the part after the API version.
pub(crate) fn parse(method: &str, path: &str, query: &str) -> Result<Box<dyn Operation>, S3Error> {
    let query = Query::parse(query)?;
    let mut rows = routes::ROUTES.iter().zip(PARSERS);
    let row = rows.find(|(route, _)| route.matches(method, path));
    let (route, parser) = row.ok_or_else(|| unknown_route_error(path))?;
    parser(&route.arguments(path, &query, normalize_name))
}
