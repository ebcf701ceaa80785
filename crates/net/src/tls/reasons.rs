//! Handshake errors in Go's wording, which is what operators search for.

/// The log text for a connection or handshake error.
pub fn failure_reason(error: &std::io::Error) -> String {
    dial::io_reason(error).unwrap_or_else(|| compat::errno::reason(error))
}
