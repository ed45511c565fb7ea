//! The macro that turns the rows of the table into types.

/// Defines a request type for each row, and the list of all rows.
///
/// A row has this form, in which the parts in parentheses are optional:
///
/// ```text
/// /// The summary. The description.
/// Name ({ field ("name"): Kind, ... }) (: OnNodes)
///     = METHOD "path" Permission ["actions"] (+ ["further actions"]),
///     Body => Response (, Property)...;
/// ```
///
/// A parameter has the name of its field, unless the row gives another one.
macro_rules! routes {
    ($dollar:tt $($tag:literal {$(
        $(#[doc = $text:literal])+
        $name:ident $({ $($field:ident $($key:literal)?: $kind:ty),+ })? $(: $marker:ident)?
            = $method:ident $path:literal $permission:ident [$($actions:literal)?]
            $(+ [$further_actions:literal])?,
            $body:ty => $response:ty $(, $property:ident)*;
    )*})*) => {
        $($(
            request_type! { $(#[doc = $text])+ $name $($($field: $kind),+)? }
            $(impl $marker for $name {})?

            impl Request for $name {
                const ROUTE: &'static Route = &Route {
                    method: stringify!($method),
                    path: $path,
                    parameters: &[$($(Descriptor::of::<$kind>(key!($field $($key)?))),+)?],
                    permission: Permission::$permission,
                    actions: concat!($($actions)?),
                    further_actions: concat!($($further_actions)?),
                    properties: &[$(Property::$property),*],
                };
                type Body = $body;
                type Response = $response;

                fn parse(_arguments: &Arguments<'_>) -> Result<Self, S3Error> {
                    Ok(Self {$($(
                        $field: <$kind as Parameter>::parse(_arguments, key!($field $($key)?))?
                    ),+)?})
                }

                fn target(&self) -> Target {
                    #[allow(unused_mut, reason = "a row may have no parameters")]
                    let mut target = Target { path: Self::ROUTE.full_path(), query: Vec::new() };
                    $($(
                        <$kind as Parameter>::render(&self.$field, key!($field $($key)?), &mut target);
                    )+)?
                    target.fill_path()
                }
            }
        )*)*

        /// All rows.
        pub const ROUTES: &[&Route] = &[$($($name::ROUTE,)*)*];

        /// Calls a macro with the request types of all rows, each as `Name,` or `Name: OnNodes,`.
        #[macro_export]
        macro_rules! with_all_requests {
            ($dollar callback:ident) => {
                $dollar callback! { $($($name $(: $marker)?,)*)* }
            };
        }

        #[cfg(feature = "openapi")]
        #[cfg(test)]
        pub(crate) const OPERATIONS: &[crate::openapi::Operation] =
            &[$($(crate::openapi::Operation::of::<$name>($tag, concat!($($text),+)),)*)*];
    };
}

macro_rules! key {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $key:literal) => {
        $key
    };
}

macro_rules! request_type {
    ($(#[$doc:meta])+ $name:ident) => {
        $(#[$doc])+
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct $name;
    };
    ($(#[$doc:meta])+ $name:ident $($field:ident: $kind:ty),+) => {
        $(#[$doc])+
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct $name {$(
            #[doc = concat!("A parameter of the kind `", stringify!($kind), "`.")]
            pub $field: <$kind as Parameter>::Value,
        )+}

        // `for<'a>` defers the bounds, so that a row with a choice that has no default compiles.
        impl Default for $name where $(for<'a> <$kind as Parameter>::Value: Default),+ {
            fn default() -> Self {
                Self { $($field: Default::default()),+ }
            }
        }
    };
}
