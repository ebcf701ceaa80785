//! `doctor`, `top`, `console` and `member ok-to-stop`. They only read, and query each member separately, so they work
//! without a quorum.

mod browser;
mod examine;
mod members;
mod ok_to_stop;
mod output;
mod peer_ports;
mod responders;
mod screen;
mod top;
mod usage;
mod verify;

use std::path::Path;

use compat::errno;
use doctor::Evidence;
use etcdutl::shell_word;

use crate::exit::{ARGUMENTS, ERROR, Exit};
use crate::print::{self, Format};
use crate::settings::Settings;
use crate::{Context, Run};

pub(crate) use browser::CONSOLE;
pub(crate) use members::Members;
pub(crate) use ok_to_stop::{OK_TO_STOP, examine_with_current_list};
pub(crate) use top::TOP;

/// Exit statuses up to 2 are verdicts. This one means that there is none, as in a Nagios plugin.
const NO_VERDICT: i32 = 3;

pub(crate) const DOCTOR: Run = |context| {
    Box::pin(async {
        let no_verdict =
            |exit: Exit| Exit::new(if exit.status == ARGUMENTS { ARGUMENTS } else { NO_VERDICT }, exit.message);
        match doctor(context).await.map_err(no_verdict)? {
            doctor::Severity::Healthy => Ok(()),
            severity => Err(Exit::silent(severity as i32)),
        }
    })
};

async fn doctor(mut context: Context) -> Result<doctor::Severity, Exit> {
    let file = |flag: &str| match context.flags.text(flag) {
        "" | "-" if context.flags.given(flag) => Err(Exit::arguments(format!("--{flag} needs a file name"))),
        name => Ok(Some(name.to_owned()).filter(|name| !name.is_empty())),
    };
    let (save, from) = (file("save")?, file("from")?);
    if save.is_some() && from.is_some() {
        return Err(Exit::arguments("--save and --from cannot be combined"));
    }
    let settings = Settings::read(&mut context, &[])?;
    let printer = settings.printer;
    if !matches!(printer.format, Format::Simple | Format::Table | Format::Json) {
        return Err(printer.unsupported());
    }
    let evidence = match &from {
        Some(path) => read_bundle(Path::new(path))?,
        None => {
            let mut members = Members::new(&context, settings)?;
            let _ticker = etcdutl::Ticker::new("examining the cluster");
            let mut evidence = examine::examine_patiently(&mut members, examine::WINDOW).await?;
            if doctor::diagnose(&evidence).needs_traffic() {
                examine::add_traffic(&members, &mut evidence).await;
            }
            evidence
        }
    };
    let diagnosis = doctor::diagnose(&evidence);
    if from.is_some() {
        let time = ::backup::Moment {
            seconds: evidence.time_ms / 1000,
        };
        print::to_stderr(&format!("Examined at {}\n", time.rfc3339()));
    }
    let output = output::Output {
        diagnosis: &diagnosis,
        certificates: doctor::certificates(&evidence),
    };
    match printer.format {
        Format::Json => print::out(output.json().as_bytes()),
        _ => print::out(output.text().as_bytes()),
    }
    if let Some(path) = save {
        crate::snapshot::write_file(Path::new(&path), &evidence.to_bundle())?;
        print::to_stderr(&format!("Saved. Read it with: etcdctl doctor --from={}\n", shell_word(&path)));
    }
    Ok(diagnosis.severity)
}

fn read_bundle(path: &Path) -> Result<Evidence, Exit> {
    use std::io::Read as _;
    // Far more than a cluster's evidence, and far less than a snapshot that was named by mistake.
    const MAX_BYTES: u64 = 128 << 20;
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| Exit::new(ERROR, errno::at_path("read", path, &error)))?;
    Evidence::from_bundle(&bytes).map_err(|reason| Exit::new(ERROR, format!("{}: {reason}", path.display())))
}
