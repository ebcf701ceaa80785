//! `chart check-expiry`: fails a daily job before a generated certificate expires, because only an upgrade renews it.

use std::ops::Range;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use compat::errno;

use super::print_line;
use crate::Context;
use crate::exit::{ERROR, Exit};

const MAX_NOTICE_SECONDS: i64 = 90 * 86_400;

pub(crate) fn check(context: &Context) -> Result<(), Exit> {
    if context.arguments.is_empty() {
        return Err(Exit::arguments("give the certificate files"));
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
    let mut due = Vec::new();
    for path in context.arguments.iter().map(Path::new) {
        let pem = std::fs::read(path).map_err(|error| Exit::new(ERROR, errno::at_path("read", path, &error)))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let validity = x509::pem::first_validity(&pem);
        let validity = validity.ok_or_else(|| Exit::new(ERROR, format!("{name} holds no certificate")))?;
        let expiry = ::backup::Moment { seconds: validity.end };
        print_line(&format!("{name} is valid until {}.", expiry.rfc3339()));
        if is_due(&validity, now) {
            due.push(name);
        }
    }
    if due.is_empty() {
        return Ok(());
    }
    let names = due.join(", ");
    Err(Exit::new(
        ERROR,
        format!("renew {names}: run helm upgrade with the release's values"),
    ))
}

/// An upgrade renews a certificate in the second half of its lifetime, so it always helps in the last quarter.
fn is_due(validity: &Range<i64>, now: i64) -> bool {
    validity.end - now < MAX_NOTICE_SECONDS.min((validity.end - validity.start) / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_is_a_quarter_of_the_lifetime_and_at_most_90_days() {
        for (lifetime, today, expected) in [
            (40, 29, false),
            (40, 31, true),
            (40, 41, true),
            (1825, 1734, false),
            (1825, 1736, true),
        ] {
            assert_eq!(
                is_due(&(0..lifetime * 86_400), today * 86_400),
                expected,
                "day {today} of {lifetime}"
            );
        }
    }
}
