//! Reports to the audit history the keys that a request changes, although its path does not name
//! them: the entries of a multi-object or forced deletion or of an archive, and the key of a form.

use auth::Action;
use iam::{ObjectChange, RequestInfoCell};
use s3_types::{Deleted, S3Error};
use types::VersionId;

use crate::object::VERSION_ID;
use crate::request::S3Request;
use crate::response::S3Response;

/// The change of one key. It is reported on drop, so a change that a disconnect interrupts is too.
pub(crate) struct KeyReport<'a> {
    cell: Option<&'a RequestInfoCell>,
    change: ObjectChange<'a>,
}

impl<'a> KeyReport<'a> {
    pub(crate) fn of_write(req: &'a S3Request, bucket: &'a str, key: &'a str, size: u64) -> Self {
        Self {
            cell: req.info_cell.as_ref(),
            change: ObjectChange {
                action: Action::PutObject.as_str(),
                bucket,
                key,
                size,
                ..ObjectChange::default()
            },
        }
    }

    pub(crate) fn of_deletion(
        req: &'a S3Request,
        bucket: &'a str,
        key: &'a str,
        version: Option<VersionId>,
    ) -> Self {
        let mut report = Self::of_write(req, bucket, key, 0);
        let change = &mut report.change;
        change.action = deletion_action(version).as_str();
        change.is_deletion = true;
        change.is_permanent = version.is_some();
        change.version = version;
        report
    }

    pub(crate) fn finish_write(mut self, result: Result<&S3Response, &S3Error>) {
        let version = result
            .ok()
            .and_then(|response| response.header(&VERSION_ID));
        self.change.version = version.and_then(|text| VersionId::parse(text).ok());
        self.change.result = Some(result.map(drop).map_err(|error| error.code));
    }

    pub(crate) fn finish_deletion(mut self, result: Result<&Deleted, &S3Error>) {
        if let Ok(Deleted::MarkerCreated(version) | Deleted::MarkerRemoved(version)) = result {
            self.change.version = Some(*version);
            self.change.is_marker = true;
        }
        self.change.result = Some(result.map(drop).map_err(|error| error.code));
    }
}

impl Drop for KeyReport<'_> {
    fn drop(&mut self) {
        if let Some(cell) = self.cell {
            cell.report_key(&self.change);
        }
    }
}

/// Returns the action that a deletion needs.
pub(super) fn deletion_action(version: Option<VersionId>) -> Action {
    match version {
        None => Action::DeleteObject,
        Some(_) => Action::DeleteObjectVersion,
    }
}
