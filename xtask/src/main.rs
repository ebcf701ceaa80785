//! Repository tasks. `cargo xtask codegen` compiles `proto/` into `crates/api/src/gen/`, without protoc.
//!
//! The generated code is committed, so that building the product needs neither this tool nor its dependencies. `cargo
//! xtask codegen --check` fails if the committed code is outdated.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use prost::Message;

const SERDE: &str = r#"#[derive(serde::Serialize, serde::Deserialize)] #[serde(default, rename_all = "camelCase")]"#;

fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["codegen"] => codegen(false),
        ["codegen", "--check"] => codegen(true),
        _ => bail!("usage: cargo xtask codegen [--check]"),
    }
}

fn codegen(check: bool) -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .context("xtask has no parent folder")?;
    let proto = root.join("proto");
    let mut files: Vec<PathBuf> = std::fs::read_dir(&proto)?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    files.retain(|file| file.extension().is_some_and(|ext| ext == "proto"));
    files.sort();
    let mut descriptors = protox::compile(&files, [&proto])?;
    // Positions and comments are of no use at run time and make the committed file change with every comment.
    descriptors.file.iter_mut().for_each(|file| file.source_code_info = None);

    let target = root.join("crates/api/src/gen");
    let out = if check {
        std::env::temp_dir().join(format!("quorate-codegen-{}", std::process::id()))
    } else {
        target.clone()
    };
    std::fs::create_dir_all(&out)?;
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    prost_build::Config::new()
        .bytes(["."])
        .enable_type_names()
        // Support bundles, the console and `/diagnostics` hold these messages as JSON.
        .type_attribute(".quorate.v1", SERDE)
        .field_attribute(".quorate.v1.TrafficRequest.prefix", "#[serde(skip)]")
        .field_attribute(".quorate.v1.SpaceRequest.prefix", "#[serde(skip)]")
        .out_dir(&out)
        .compile_fds(descriptors)?;
    nest(&out.join("etcdserverpb.rs"))?;
    for entry in std::fs::read_dir(&out)? {
        let file = entry?.path();
        if file.extension().is_some_and(|ext| ext == "rs") {
            std::process::Command::new("rustfmt")
                .arg("--edition=2024")
                .arg("--config-path")
                .arg(root.join("rustfmt.toml"))
                .arg(&file)
                .status()?;
        }
    }
    if check {
        for entry in std::fs::read_dir(&out)? {
            let generated = entry?.path();
            let committed = target.join(generated.file_name().context("no file name")?);
            if std::fs::read(&generated)? != std::fs::read(&committed).unwrap_or_default() {
                bail!("{} is not what proto/ gives: run `cargo xtask codegen`", committed.display());
            }
        }
        std::fs::remove_dir_all(&out)?;
    }
    Ok(())
}

/// Wraps the recursive transaction fields in `Nested`, because prost has no option to override a field's type.
fn nest(file: &Path) -> anyhow::Result<()> {
    let mut text = std::fs::read_to_string(file)?;
    for (field, message) in [("RequestTxn", "TxnRequest"), ("ResponseTxn", "TxnResponse")] {
        let plain = format!("{field}(super::{message})");
        if !text.contains(&plain) {
            bail!("{} has no {plain}", file.display());
        }
        text = text.replace(&plain, &format!("{field}(crate::Nested<super::{message}>)"));
    }
    Ok(std::fs::write(file, text)?)
}
