//! Why a handshake failed, in Go's words where people search for them.

/// What an error of a handshake is called in the log.
pub fn reason(error: &std::io::Error) -> String {
    client::tls::io_reason(error).unwrap_or_else(|| compat::errno::reason(error))
}
