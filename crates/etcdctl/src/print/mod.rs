//! The output of the commands, in each format of `--write-out`.
//!
//! `json` follows the API's messages, `fields` prints one value per line, and `protobuf` is the encoded response. The
//! caller supplies the `simple` form.

pub(crate) mod asides;
mod auth;
mod cluster;
mod endpoint;
mod kv;
mod lease;

pub(crate) use cluster::member_id;
pub(crate) use endpoint::{HashKv, Health, MemberStatus};
pub(crate) use lease::lease_id;

use api::pb::etcdserverpb::ResponseHeader;
use api::pb::mvccpb::KeyValue;
use compat::{fields, output, protojson, table};
use prost::Message;

use crate::exit::{Exit, UNSUPPORTED};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    /// # Errors
    /// The format is unknown.
    pub(crate) fn parse(text: &str) -> Result<Format, Exit> {
        Ok(match text {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return Err(Exit::new(UNSUPPORTED, "unsupported output format")),
        })
    }

    fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Fields => "fields",
            Format::Json => "json",
            Format::Protobuf => "protobuf",
            Format::Table => "table",
        }
    }
}

/// Prints responses in the selected format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub format: Format,
    /// `--hex`: prints bytes as `\x61`, and IDs in hexadecimal.
    pub hex: bool,
    /// `--print-value-only`: omits the keys in the `simple` format.
    pub values_only: bool,
    pub style: table::Style,
}

/// An API response that can be printed.
pub(crate) trait Printable: Message {
    /// The protobuf message name, such as `RangeResponse`.
    const NAME: &'static str;

    fn header(&self) -> Option<&ResponseHeader>;

    /// Adds what `-w fields` prints after the header. Returns false if the response does not support that format.
    fn fields(&self, out: &mut Fields) -> bool;
}

/// Implements `Printable` for responses. With `true`, `-w fields` prints the header, and then calls the function that
/// adds the response's own fields, if one is named. With `false`, that format is unsupported.
macro_rules! impl_printable {
    ($($name:ident $as:ident: $header:literal $(, $fields:ident)?;)*) => {
        $(impl $crate::print::Printable for api::pb::etcdserverpb::$name {
            const NAME: &'static str = stringify!($as);
            fn header(&self) -> Option<&api::pb::etcdserverpb::ResponseHeader> { self.header.as_ref() }
            fn fields(&self, _out: &mut $crate::print::Fields) -> bool {
                $($fields(self, _out);)?
                $header
            }
        })*
    };
}
use impl_printable;

impl Printer {
    /// Prints a response. `simple` appends its `simple` form.
    ///
    /// # Errors
    /// The response does not support the format.
    pub(crate) fn response<A: Printable>(&self, response: &A, simple: impl FnOnce(&mut Vec<u8>)) -> Result<(), Exit> {
        let mut text = Vec::new();
        match self.format {
            Format::Simple => simple(&mut text),
            Format::Json => {
                text = json(A::NAME, response);
                text.push(b'\n');
            }
            Format::Protobuf => text = response.encode_to_vec(),
            Format::Fields => {
                let mut fields = Fields::new(self.hex);
                fields.header(response.header());
                if !response.fields(&mut fields) {
                    return Err(self.unsupported());
                }
                text = fields.text.into_bytes();
            }
            Format::Table => return Err(self.unsupported()),
        }
        out(&text);
        Ok(())
    }

    /// For a command that prints only `simple` and `json`.
    ///
    /// # Errors
    /// Another format is selected.
    pub(crate) fn is_json(&self) -> Result<bool, Exit> {
        match self.format {
            Format::Simple | Format::Json => Ok(self.format == Format::Json),
            _ => Err(self.unsupported()),
        }
    }

    /// Prints the facts as one line of JSON, or else the text.
    pub(crate) fn line(&self, facts: &serde_json::Value, text: &str) {
        let line = if self.format == Format::Json {
            format!("{facts}\n")
        } else {
            format!("{text}\n")
        };
        out(line.as_bytes());
    }

    pub(crate) fn unsupported(&self) -> Exit {
        Exit::new(UNSUPPORTED, format!("{} not supported as output format", self.format.name()))
    }
}

/// Encodes an API message as JSON.
pub(crate) fn json(name: &str, message: &impl Message) -> Vec<u8> {
    let kind = protojson::message(&format!("etcdserverpb.{name}"))
        .or_else(|| protojson::message(&format!("mvccpb.{name}")))
        .expect("the API has this message");
    let mut text = Vec::new();
    protojson::encode_struct(kind, &message.encode_to_vec(), &mut text).expect("the message was just encoded");
    text
}

/// The `fields` format: one `"Name" : value` per line.
pub(crate) struct Fields {
    pub text: String,
    hex: bool,
}

impl Fields {
    pub(crate) fn new(hex: bool) -> Fields {
        Fields { text: String::new(), hex }
    }

    pub(crate) fn plain(&mut self, name: &str, value: impl std::fmt::Display) {
        fields::plain(&mut self.text, name, value);
    }

    pub(crate) fn quoted(&mut self, name: &str, value: impl AsRef<[u8]>) {
        fields::quoted(&mut self.text, name, value);
    }

    /// Adds a cluster or member ID.
    pub(crate) fn id(&mut self, name: &str, id: u64) {
        match self.hex {
            true => self.plain(name, format!("{id:x}")),
            false => self.plain(name, id),
        }
    }

    pub(crate) fn lease(&mut self, name: &str, id: i64) {
        match self.hex {
            true => self.plain(name, lease_id(id)),
            false => self.plain(name, id),
        }
    }

    pub(crate) fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.cloned().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Responses that do not involve the key-value store have no revision.
        if header.revision != 0 {
            self.plain("Revision", header.revision);
        }
        self.plain("RaftTerm", header.raft_term);
    }

    pub(crate) fn kv(&mut self, prefix: &str, kv: &KeyValue) {
        self.quoted(&format!("{prefix}Key"), &kv.key);
        self.plain(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.plain(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.plain(&format!("{prefix}Version"), kv.version);
        self.quoted(&format!("{prefix}Value"), &kv.value);
        self.lease(&format!("{prefix}Lease"), kv.lease);
    }
}

/// Writes to stdout, and exits with an error if that fails, so that a script never takes partial output for success.
pub(crate) fn out(bytes: &[u8]) {
    if let Err(error) = output::to_stdout(bytes) {
        to_stderr(&format!("Error: write /dev/stdout: {}\n", compat::errno::reason(&error)));
        std::process::exit(crate::exit::ERROR);
    }
}

/// Prints on another thread, so that a full pipe stops no stream and no lease renewal.
pub(crate) async fn without_blocking<T: Send + 'static>(print: impl FnOnce() -> T + Send + 'static) -> T {
    let printed = tokio::task::spawn_blocking(print).await;
    printed.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

pub(crate) fn to_stderr(text: &str) {
    asides::flush();
    output::to_stderr(text.as_bytes());
}
