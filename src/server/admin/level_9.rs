//! Admin operations between this release and format level 9, which has one method of `NodeAdmin`
//! for each operation and rejects `Execute`.
//!
//! The tables are frozen: a new operation gets no row. Once no adjacent release lacks `Execute`,
//! delete this file, `proto/node_admin_level_9.proto`, and what then fails to compile.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::jobs::{JobKind, KindStatus};
use admin_types::routes::{self, Request as _};
use admin_types::speed_test::DriveSpeed;
use proto::admin::heal_request::Kind as HealKind;
use proto::admin::profile_request::Kind as ProfileKind;
use proto::admin::{self as pb, JsonDocument, Request, Response};
use proto::node_control::ServiceAction;
use proto::{Convert, Empty, convert_struct};
use serde::Serialize;
use serde::de::DeserializeOwned;
use server_host::profile::{Profile, ProfileRequest};
use server_node::heal_request::{HealRequest, HealScope};
use server_node::local_node::LocalNode;
use types::NodeId;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, UNSUPPORTED, operation_name, to_document};
use crate::diagnostics::locks::LockedKey;
use crate::diagnostics::speedtest::objects::{Phase, PhaseResult};
use crate::diagnostics::speedtest::request::DriveTestParams;

impl ClusterAdmin {
    /// Sends an operation through its own method. Returns `None` if it has none.
    pub(crate) async fn send_to_level_9(
        &self,
        peer: NodeId,
        request: &pb::ExecuteRequest,
        timeout: Duration,
    ) -> Option<Result<JsonDocument, String>> {
        let (client, request) = (&self.node.admin_client, translate_request(request)?);
        let response = client.call_with_timeout(peer, request, timeout).await;
        Some(response.and_then(|it| translate_response(it).ok_or_else(|| UNSUPPORTED.to_owned())))
    }
}

/// Pairs each method with its row, and optionally with a filter of the output for level 9.
macro_rules! methods {
    ($($method:ident => $row:ident $(| $filter:ident)?,)+) => {
        fn translate_request(request: &pb::ExecuteRequest) -> Option<Request> {
            $(if request.operation == operation_name(routes::$row::ROUTE) {
                let input: <routes::$row as NodeHandler>::Input =
                    serde_json::from_slice(&request.input).ok()?;
                return input.into_message().map(Request::$method);
            })+
            None
        }

        fn translate_response(response: Response) -> Option<JsonDocument> {
            match response {
                $(Response::$method(message) => {
                    let output: <routes::$row as NodeHandler>::Output =
                        Message::from_message(message)?;
                    to_document(&output).ok()
                })+
                _ => None,
            }
        }

        /// Executes this node's part of an operation for a peer of level 9.
        pub(crate) async fn serve(request: Request, node: &LocalNode) -> Result<Response, String> {
            let response = match request {
                $(Request::$method(message) => {
                    let input = Message::from_message(message).ok_or(UNSUPPORTED)?;
                    let output = routes::$row::execute(input, node).await$(.map($filter))?;
                    output?.into_message().map(Response::$method)
                })+
                _ => None,
            };
            response.ok_or_else(|| UNSUPPORTED.to_owned())
        }
    };
}

methods! {
    ControlService => ControlService,
    GetActivity => ListTopUsers,
    GetFacts => GetAdvice,
    GetHostMetrics => StreamMetrics,
    GetMetricsHistory => GetMetricsHistory,
    Heal => Heal,
    ListEventTargets => GetEventStatus,
    ListJobs => ListJobs | remove_newer_kinds,
    ListLockedKeys => ListLocks,
    ListSessions => GetSession,
    Profile => Profile,
    TestDrives => TestDrives,
    TestNetwork => TestNetwork,
    TestObjects => TestObjects,
}

/// Level 9 rejects a whole report that has an unknown kind of job.
fn remove_newer_kinds(mut kinds: Vec<KindStatus>) -> Vec<KindStatus> {
    kinds.retain(|status| status.kind <= JobKind::Parity);
    kinds
}

/// The input or output of a [`NodeHandler`], which level 9 sends as the message `P`.
trait Message<P>: Sized {
    fn into_message(self) -> Option<P>;
    fn from_message(message: P) -> Option<Self>;
}

impl<T: Serialize + DeserializeOwned> Message<JsonDocument> for T {
    fn into_message(self) -> Option<JsonDocument> {
        to_document(&self).ok()
    }

    fn from_message(document: JsonDocument) -> Option<Self> {
        serde_json::from_slice(&document.json).ok()
    }
}

/// Implements [`Message`]. Each side of a line is a pattern in one direction, and an expression in
/// the other. The variables after `with` pass through [`Convert`].
macro_rules! messages {
    ($($rust:ty => $proto:ty {
        $([$($value:tt)+] = [$($message:tt)+] $(with $($field:ident),+)?;)+
    })+) => {$(
        impl Message<$proto> for $rust {
            fn into_message(self) -> Option<$proto> {
                type Proto = $proto;
                match self {
                    $($($value)+ => {
                        $($(let $field = Convert::to_proto(&$field);)+)?
                        Some($($message)+)
                    })+
                }
            }

            fn from_message(message: $proto) -> Option<Self> {
                type Proto = $proto;
                match message {
                    $($($message)+ => {
                        $($(let $field = Convert::from_proto($field)?;)+)?
                        Some($($value)+)
                    })+
                    #[allow(unreachable_patterns, reason = "most messages have no optional part")]
                    _ => None,
                }
            }
        }
    )+};
}

messages! {
    () => Empty { [()] = [Proto {}]; }
    () => pb::EventTargetsRequest { [()] = [Proto {}]; }
    () => pb::FactsRequest { [()] = [Proto {}]; }
    () => pb::HostMetricsRequest { [()] = [Proto {}]; }
    () => pb::JobsRequest { [()] = [Proto {}]; }
    () => pb::LockedKeysRequest { [()] = [Proto {}]; }
    bool => pb::ActivityRequest { [buckets] = [Proto { buckets }]; }
    ServiceAction => pb::ControlServiceRequest { [action] = [Proto { action }] with action; }
    (u64, u64) => pb::MetricsHistoryRequest { [(since_s, step_s)] = [Proto { since_s, step_s }]; }
    (String, Option<String>) => pb::SessionsRequest { [(after, only)] = [Proto { after, only }]; }
    Vec<LockedKey> => pb::LockedKeysResponse { [keys] = [Proto { keys }] with keys; }
    Duration => pb::NetworkTestRequest { [time] = [Proto { duration_ns: time }] with time; }
    BTreeMap<u64, u64> => pb::NetworkTestResponse { [rates] = [Proto { rates }]; }
    Profile => pb::ProfileResponse { [reports] = [Proto { reports }]; }
    ProfileRequest => pb::ProfileRequest {
        [Self::Timed(time)] = [Proto { kind: Some(ProfileKind::DurationNs(time)) }] with time;
        [Self::Start] = [Proto { kind: Some(ProfileKind::Start(Empty {})) }];
        [Self::Stop] = [Proto { kind: Some(ProfileKind::Stop(Empty {})) }];
    }
    HealRequest => pb::HealRequest {
        [Self::Start { scope: HealScope { bucket, prefix }, include_objects, deep, dry_run, force }]
            = [Proto { kind: Some(HealKind::Start(pb::StartHeal {
                scope: Some(pb::HealScope { bucket, prefix }), include_objects, deep, dry_run, force
            })) }];
        [Self::Status(token)] = [Proto { kind: Some(HealKind::Status(token)) }];
        [Self::Stop(HealScope { bucket, prefix })]
            = [Proto { kind: Some(HealKind::Stop(pb::HealScope { bucket, prefix })) }];
    }
    DriveTestParams => pb::DriveTestRequest {
        [Self { size, block_size, serial }] = [Proto { size, block_size, serial }] with block_size;
    }
    Phase => pb::ObjectTestRequest {
        [Self { bucket, size, concurrency, duration, written }]
            = [Proto { bucket, size, concurrency, duration_ns: duration, written }]
            with bucket, concurrency, duration;
    }
    PhaseResult => pb::ObjectTestResponse {
        [Self { objects, elapsed }] = [Proto { objects, elapsed_ns: elapsed }] with elapsed;
    }
}

convert_struct!(LockedKey => pb::LockedKey { bucket, key, held_ms });

impl Message<pb::DriveTestResponse> for Vec<DriveSpeed> {
    fn into_message(self) -> Option<pb::DriveTestResponse> {
        let drives = Vec::from_iter(self.into_iter().map(|drive| pb::DriveSpeed {
            path: drive.path,
            write: drive.write_throughput.unwrap_or(0),
            read: drive.read_throughput.unwrap_or(0),
            error: drive.error,
        }));
        Some(pb::DriveTestResponse { drives })
    }

    fn from_message(response: pb::DriveTestResponse) -> Option<Self> {
        let drives = response.drives.into_iter().map(|drive| DriveSpeed {
            path: drive.path,
            write_throughput: drive.error.is_none().then_some(drive.write),
            read_throughput: drive.error.is_none().then_some(drive.read),
            error: drive.error,
        });
        Some(drives.collect())
    }
}

#[cfg(test)]
mod tests {
    use admin_types::routes::Route;
    use bytes::Bytes;
    use proto::ServiceMessage;

    use super::*;

    /// Returns the method and the message that level 9 receives.
    fn sent(route: &Route, input: &'static str) -> Option<(&'static str, Bytes)> {
        let request = translate_request(&pb::ExecuteRequest {
            operation: operation_name(route),
            input: input.into(),
        })?;
        let method = request.path().strip_prefix(Request::PATH_PREFIX).unwrap();
        Some((method, request.encode()))
    }

    /// Returns the output that a response of level 9 stands for.
    fn received(method: &str, message: &'static [u8]) -> Bytes {
        let path = format!("{}{method}", Response::PATH_PREFIX);
        let response = Response::decode(&path, message.into()).unwrap();
        translate_response(response).unwrap().json
    }

    #[test]
    fn inputs_become_the_released_requests() {
        let phase =
            r#"{"bucket":1,"size":2,"concurrency":3,"duration":{"secs":0,"nanos":4},"written":0}"#;
        let stop = r#"{"Stop":{"bucket":null,"prefix":"p"}}"#;
        let cases: [(_, _, _, &[u8]); 7] = [
            (routes::ListLocks::ROUTE, "null", "ListLockedKeys", b""),
            (
                routes::ControlService::ROUTE,
                r#""Stop""#,
                "ControlService",
                b"\x08\x02",
            ),
            (
                routes::GetMetricsHistory::ROUTE,
                "[7,9]",
                "GetMetricsHistory",
                b"\x08\x07\x10\x09",
            ),
            (
                routes::GetSession::ROUTE,
                r#"["k","u"]"#,
                "ListSessions",
                b"\x0a\x01k\x12\x01u",
            ),
            (routes::Profile::ROUTE, r#""Start""#, "Profile", b"\x12\x00"),
            (routes::Heal::ROUTE, stop, "Heal", b"\x1a\x03\x12\x01p"),
            (
                routes::TestObjects::ROUTE,
                phase,
                "TestObjects",
                b"\x08\x01\x10\x02\x18\x03\x20\x04\x28\x00",
            ),
        ];
        for (route, input, method, message) in cases {
            assert_eq!(sent(route, input), Some((method, message.into())));
        }
    }

    #[test]
    fn newer_operation_has_no_method() {
        assert_eq!(sent(routes::GetSecretStatus::ROUTE, "null"), None);
    }

    #[test]
    fn released_responses_become_outputs() {
        assert_eq!(
            received("ListLockedKeys", b"\x0a\x07\x08\x01\x12\x01k\x18\x07"),
            r#"[{"bucket":1,"key":"k","held_ms":7}]"#
        );
        assert_eq!(
            received("TestDrives", b"\x0a\x06\x0a\x01p\x22\x01x"),
            r#"[{"path":"p","error":"x"}]"#
        );
    }

    #[test]
    fn request_without_its_variant_is_rejected() {
        assert_eq!(
            HealRequest::from_message(pb::HealRequest { kind: None }),
            None
        );
    }

    #[test]
    fn released_job_report_is_readable_and_gets_no_newer_kind() {
        let released = r#"{"kind":"parity","speedPercent":1.0,"omitted":0,
            "counters":{"items":0,"errors":0,"busySeconds":0.0},
            "jobs":[{"target":"","state":"idle","hasWork":false,"waitingFor":null,"done":0,
                "total":null,"rate":0.0,"etaSeconds":null,"stalledSeconds":0,"lastError":null}]}"#;
        let status: KindStatus = serde_json::from_str(released).unwrap();
        let all = JobKind::ALL.map(|kind| KindStatus {
            kind,
            ..status.clone()
        });
        let kept = remove_newer_kinds(all.into());
        assert_eq!(
            Vec::from_iter(kept.iter().map(|status| status.kind.name())).join(" "),
            "heal heal-queue manual-heal scrub lifecycle upload-expiry rewrap replication-scan \
             relocation bulk parity"
        );
    }
}
