//! `doctor`, `top`, `console` and `member ok-to-stop`. They only read, and query each member separately, so they work
//! without a quorum.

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

use std::net::Ipv4Addr;
use std::path::Path;

use compat::errno;
use doctor::Evidence;
use etcdutl::shell_word;

use crate::exit::{ARGUMENTS, ERROR, Exit};
use crate::print::{self, Format};
use crate::settings::Settings;
use crate::signals::{TERMINATION_SIGNALS, any_of};
use crate::{Context, Run};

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
pub(crate) const CONSOLE: Run = |context| Box::pin(console(context));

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

impl console::Source for Members {
    async fn examine(&self, is_quick: bool) -> Evidence {
        examine::examine(self, if is_quick { std::time::Duration::ZERO } else { examine::WINDOW }).await
    }

    async fn client(&self) -> Result<client::Client, String> {
        self.any_client().await
    }
}

async fn console(mut context: Context) -> Result<(), Exit> {
    let port =
        u16::try_from(context.flags.uint("port")).map_err(|_| Exit::arguments("--port must be at most 65535"))?;
    let settings = Settings::read(&mut context, &[])?;
    let members = Members::new(&context, settings)?;
    members.discover().await;
    members.check_login()?;
    let failed = |error| {
        Exit::new(
            ERROR,
            format!(
                "cannot listen on port {port}: {}; choose another --port, or 0",
                errno::reason(&error)
            ),
        )
    };
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
    let mut secret = [0; 16];
    aws_lc_rs::rand::fill(&mut secret)
        .map_err(|_| Exit::new(ERROR, "the kernel gave no random bytes for the token"))?;
    let token = format!("{:032x}", u128::from_le_bytes(secret));
    print::out(format!("http://{}/{token}/\n", listener.local_addr().map_err(failed)?).as_bytes());
    print::to_stderr(
        "Open this URL in a browser. Anyone on this host who has it can read what you can. Press Ctrl-C to stop.\n",
    );
    tokio::select! {
        () = console::serve(listener, token, members) => {}
        _ = any_of(TERMINATION_SIGNALS) => {}
    }
    Ok(())
}
