//! Converts between the handlers' `api::Status` and the transport's `http2::Status`.

use api::{Code, Status};

pub(super) fn to_transport(status: Status) -> http2::Status {
    http2::Status {
        unprocessed: status.unprocessed,
        ..http2::Status::new(http2::Code(status.code as u8), status.message)
    }
}

/// Drops the `unprocessed` flag: the call may be one step of a larger call that has already had effects.
pub(super) fn from_transport(status: http2::Status) -> Status {
    Status::new(Code::from_number(u32::from(status.code.0)), status.message)
}
