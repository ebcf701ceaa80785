//! The settings that the unit `etcd.service` gives its member, with the operator's own unit and drop-ins.
//!
//! A restore into a directory that the service does not use would succeed, and the old data would then be served.

use std::path::Path;

use compat::errno;

pub(crate) const PACKAGED: &str = include_str!("../../../../packaging/etcd.service");

#[derive(Debug, Default, PartialEq)]
pub(super) struct Unit {
    /// A later assignment overrides an earlier one.
    pub variables: Vec<(String, String)>,
    /// Those that exist. They override the variables.
    pub files: Vec<String>,
    /// Without those of `DAEMON_ARGS`.
    pub flags: Vec<String>,
}

impl Unit {
    /// `own_units` is the directory of the operator's units, and `host` is this host's name.
    pub(super) fn read(own_units: &Path, host: &str) -> Result<Unit, String> {
        let read = |path: &Path| std::fs::read_to_string(path).map_err(|error| errno::at_path("read", path, &error));
        // A masked unit is a link to /dev/null.
        let own = own_units.join("etcd.service");
        let mut texts = vec![if own.is_file() { read(&own)? } else { PACKAGED.to_owned() }];
        let entries = std::fs::read_dir(own_units.join("etcd.service.d")).into_iter().flatten();
        let mut drop_ins = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
        drop_ins.retain(|path| path.extension().is_some_and(|it| it == "conf"));
        drop_ins.sort_unstable();
        for path in drop_ins {
            texts.push(read(&path)?);
        }
        Unit::parse(&texts.join("\n").replace("%H", host))
    }

    fn parse(text: &str) -> Result<Unit, String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let text = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
        let (mut unit, mut command) = (Unit::default(), "");
        let words = |text| shlex::split(text).ok_or_else(|| format!("the etcd service has an unclosed quote: {text}"));
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match (key.trim(), value.trim()) {
                ("Environment", "") => unit.variables.clear(),
                ("Environment", assignments) => {
                    for assignment in words(assignments)? {
                        let parts = assignment.split_once('=');
                        unit.variables
                            .extend(parts.map(|(name, value)| (name.to_owned(), value.to_owned())));
                    }
                }
                ("EnvironmentFile", "") => unit.files.clear(),
                ("EnvironmentFile", file) => unit.files.push(file.trim_start_matches('-').to_owned()),
                ("ExecStart", value) => command = value,
                _ => {}
            }
        }
        unit.files.retain(|file| !matches!(std::fs::exists(file), Ok(false)));
        let mut words = words(command)?.into_iter().filter(|word| word != "$DAEMON_ARGS");
        let runs_etcd = words.next().is_some_and(|program| Path::new(&program).ends_with("etcd"));
        unit.flags = words.collect();
        if !runs_etcd || unit.flags.iter().any(|flag| flag.contains(['$', '%'])) {
            return Err(
                "the etcd service starts its member through another program, or with variables in its flags".into(),
            );
        }
        Ok(unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files(files: &[(&str, &str)]) -> Result<Unit, String> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("etcd.service.d")).unwrap();
        for (name, text) in files {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        Unit::read(dir.path(), "host")
    }

    fn value<'u>(unit: &'u Unit, name: &str) -> &'u str {
        &unit.variables.iter().rfind(|(it, _)| it == name).unwrap().1
    }

    #[test]
    fn drop_ins_override_the_packaged_unit_in_order() {
        let unit = with_files(&[]).unwrap();
        assert_eq!(
            [value(&unit, "ETCD_NAME"), value(&unit, "ETCD_DATA_DIR")],
            ["host", "/var/lib/etcd/default"]
        );
        let unit = with_files(&[
            (
                "etcd.service.d/2.conf",
                "[Service]\r\nEnvironment=\"ETCD_DATA_DIR=/my data\" A=b\r\n",
            ),
            (
                "etcd.service.d/1.conf",
                "[Service]\nEnvironment=ETCD_DATA_DIR=/first\nEnvironmentFile=\nEnvironmentFile=-/",
            ),
            ("etcd.service.d/3.conf.bak", "[Service]\nEnvironment=ETCD_DATA_DIR=/unused"),
        ])
        .unwrap();
        assert_eq!(
            (value(&unit, "ETCD_DATA_DIR"), &unit.files[..]),
            ("/my data", &["/".to_owned()][..])
        );
    }

    #[test]
    fn an_own_unit_gives_its_flags() {
        let text = "[Service]\nExecStart=/usr/local/bin/etcd \\\n  --name %H \\\n# --name=old \\\n  --data-dir=/data\n";
        let flags = ["--name", "host", "--data-dir=/data"].map(String::from).into();
        assert_eq!(with_files(&[("etcd.service", text)]), Ok(Unit { flags, ..Unit::default() }));
    }

    #[test]
    fn a_command_that_hides_the_settings_is_refused() {
        for command in [
            "/bin/sh -c 'etcd --data-dir=/data'",
            "/usr/bin/etcd --data-dir=${DIR}",
            "/usr/bin/etcd '",
        ] {
            let text = format!("[Service]\nExecStart=\nExecStart={command}");
            assert!(with_files(&[("etcd.service.d/own.conf", &text)]).is_err(), "{command}");
        }
    }
}
