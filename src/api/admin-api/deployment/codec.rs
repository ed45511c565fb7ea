//! Conversions to the messages of `proto/node_admin.proto`, for requests that go to every node.

use proto::{Empty, admin as pb, convert_enum, convert_oneof, convert_struct};

use crate::deployment::ServiceAction;
use crate::deployment::diagnostics::{DriveTestParams, ProfileRequest, StreamRequest, TraceKind};
use crate::deployment::heal::{HealRequest, HealScope};

convert_enum!(ServiceAction => pb::ServiceAction { Restart, Stop, Freeze, Unfreeze });
convert_struct!(HealScope => pb::HealScope { bucket, prefix });
convert_oneof!(HealRequest => pb::HealRequest, pb::heal_request::Kind {
    Start { scope, include_objects, deep, dry_run, force } =>
        Start(pb::StartHeal { scope, include_objects, deep, dry_run, force }),
    Status(token) => Status(token),
    Stop(scope) => Stop(scope),
});
convert_enum!(TraceKind => pb::TraceKind {
    Storage, S3, Internal, Scanner, Healing, Rebalance, Bootstrap, Kms,
});
convert_oneof!(StreamRequest => pb::EventFilter, pb::event_filter::Kind {
    Trace { kinds, errors_only, min_duration } =>
        Trace(pb::TraceFilter { kinds, errors_only, min_duration_ns: min_duration }),
    Logs { node, last } => Logs(pb::LogFilter { node, last }),
    Listen(request) => Listen(request),
});
convert_oneof!(ProfileRequest => pb::ProfileRequest, pb::profile_request::Kind {
    Timed(duration) => DurationNs(duration),
    Start => Start(Empty {}),
    Stop => Stop(Empty {}),
});
convert_struct!(DriveTestParams => pb::DriveTestRequest { size, block_size, serial });
