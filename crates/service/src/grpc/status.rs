//! A call's outcome on both sides of the seam: `api::Status` of the handlers, `http2::Status` of the transport.

use api::{Code, Status};

pub(super) fn to_transport(status: Status) -> http2::Status {
    http2::Status {
        unprocessed: status.unprocessed,
        ..http2::Status::new(http2::Code(status.code as u8), status.message)
    }
}

/// Whether the request was processed is lost: a call may be a part of another one here.
pub(super) fn from_transport(status: http2::Status) -> Status {
    Status::new(Code::from_number(u32::from(status.code.0)), status.message)
}
