//! The commands `version`, `completion` and `options`.

use compat::cobra;

use crate::exit::Exit;
use crate::{Context, ROOT, Run, print};

pub(crate) const VERSION: Run = |_| {
    let version = api::SERVER_VERSION;
    let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
    let quorate = api::release::version_line();
    print::out(format!("etcdctl version: {version}\nAPI version: {minor}\n{quorate}").as_bytes());
    Box::pin(std::future::ready(Ok(())))
};

pub(crate) const COMPLETION: Run = |context| Box::pin(std::future::ready(completion(&context)));

fn completion(context: &Context) -> Result<(), Exit> {
    let shell = context.text(0)?;
    let script = cobra::script(ROOT.name(), &shell)
        .ok_or_else(|| Exit::arguments(format!("no completion script for {shell}")))?;
    print::out(script.as_bytes());
    Ok(())
}

pub(crate) const OPTIONS: Run = |_| {
    let text = format!("The following options can be passed to any command:\n\n{}", ROOT.list_persistent());
    print::out(text.as_bytes());
    Box::pin(std::future::ready(Ok(())))
};
