//! Looks at the past of keys, and brings it back into a running cluster.
//!
//! | Module | Job |
//! | --- | --- |
//! | `history`, `undo`, `import` | the commands |
//! | `page` | a key's value and history for the console |
//! | `selection` | which keys, and which point |
//! | `source` | changes and earlier states, from the cluster and from its backup |
//! | `plan` | the point that an undo proposes, and what it does to each key |
//! | `objects` | what Kubernetes needs so that its objects return |
//! | `values` | values and their differences as text |
//! | `writer` | conditional writes in batches |

mod history;
mod import;
mod objects;
mod page;
mod plan;
mod selection;
mod source;
mod undo;
mod values;
mod writer;

use api::pb::etcdserverpb::RangeRequest;
use bytes::Bytes;
use tokio::runtime::Handle;

use crate::exit::{ERROR, Exit};
use crate::{Context, Run, print};
pub(crate) use page::look_up;
use selection::Selection;
pub(crate) use source::Access;
use source::Source;

pub(crate) const HISTORY: Run = |context| Box::pin(run(context, history::history));
pub(crate) const UNDO: Run = |context| Box::pin(run(context, undo::undo));
pub(crate) const IMPORT: Run = |context| Box::pin(import::import(context));

struct Invocation {
    context: Context,
    selection: Selection,
    source: Source,
    is_json: bool,
}

async fn run(mut context: Context, command: fn(&Invocation) -> Result<(), Exit>) -> Result<(), Exit> {
    let selection = Selection::read(&context)?;
    let session = context.connect().await?;
    let (is_json, access) = (session.printer().is_json()?, Access::new(context.flags.clone()));
    let first_read = source::probe(&selection, 0);
    let work = move |source: Source| {
        if let Some(warning) = &source.warning {
            print::to_stderr(&format!("Warning: {warning}\n"));
        }
        command(&Invocation {
            context,
            selection,
            source,
            is_json,
        })
    };
    Source::with(session.timed_client(), access, first_read, work).await
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

fn unreadable(failure: etcdutl::Failure) -> Exit {
    Exit::new(ERROR, failure.text)
}

fn get(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

fn get_prefix(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: if prefix.is_empty() {
            Bytes::from_static(b"\0")
        } else {
            prefix.clone()
        },
        range_end: client::prefix_end(prefix),
        ..RangeRequest::default()
    }
}
