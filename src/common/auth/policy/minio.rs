//! What a policy means on MinIO, where that differs from its meaning here.
//!
//! The rules were measured with MinIO's binaries (`cluster-tests/tests/migration/test_rights.py`).
//! [`MinioPolicy`] reads each statement as both servers do. From that and the table of
//! implications follow both the [`Translation`] of a policy and the comparison of [`Grants`].

mod clause;
mod compare;
mod implications;
mod reading;
mod translate;

pub use self::compare::{Caller, Grants, RightsChange};
pub use self::reading::MinioPolicy;
pub use self::translate::Translation;
