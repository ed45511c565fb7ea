//! The kinds of request and response bodies. They exist only as types.

use std::marker::PhantomData;

/// No body, with status 200 in a response.
pub enum Empty {}

/// A response with status 204.
pub enum NoContent {}

/// A JSON document.
pub struct Json<T>(PhantomData<T>);

/// One of two JSON documents.
pub struct Either<A, B>(PhantomData<(A, B)>);

/// A body that is encrypted with the caller's secret key.
pub struct Encrypted<Kind>(PhantomData<Kind>);

/// A response with one JSON document per line.
pub struct Lines<Kind>(PhantomData<Kind>);

/// A request body that may be omitted.
pub struct Optional<Kind>(PhantomData<Kind>);

/// Binary data.
pub enum Binary {}

/// A URL-encoded form.
pub enum Form {}

/// UTF-8 text.
pub enum Text {}

/// An S3 configuration document.
pub enum Xml {}

/// A YAML document.
pub enum Yaml {}

/// A zip archive.
pub enum Zip {}
