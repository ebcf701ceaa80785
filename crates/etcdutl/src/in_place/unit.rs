//! The settings that the unit `etcd.service` gives its member, with the operator's own unit and drop-ins.
//!
//! A restore into a directory that the service does not use would succeed, and the old data would then be served.

use std::collections::BTreeMap;
use std::path::Path;

use compat::errno;

pub(crate) const PACKAGED: &str = include_str!("../../../../packaging/etcd.service");
/// Where systemd looks for units. A file hides those of the same name in later places.
const PLACES: [&str; 5] = ["etc", "run", "usr/local/lib", "usr/lib", "lib"];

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
    /// `host` is this host's name. Without a unit, a settings file of the package shows that the member uses those.
    pub(super) fn read(root: &Path, host: &str) -> Result<Unit, String> {
        let places = PLACES.map(|place| root.join(place).join("systemd/system"));
        // A masked unit is a link to /dev/null.
        let own = places.iter().map(|place| place.join("etcd.service")).find(|path| path.is_file());
        let Some(own) = own else {
            let unit = Unit::parse(PACKAGED, host)?;
            return match unit.files.is_empty() {
                true => Err("this host has no etcd service, and /etc/etcd/etcd.conf does not exist".to_owned()),
                false => Ok(unit),
            };
        };
        let listed = places
            .iter()
            .rev()
            .flat_map(|place| std::fs::read_dir(place.join("etcd.service.d")));
        let mut drop_ins = BTreeMap::from_iter(listed.flatten().flatten().map(|it| (it.file_name(), it.path())));
        drop_ins.retain(|_, path| path.extension().is_some_and(|it| it == "conf"));
        let mut text = String::new();
        for path in [own].into_iter().chain(drop_ins.into_values()) {
            text += &std::fs::read_to_string(&path).map_err(|error| errno::at_path("read", &path, &error))?;
            text.push('\n');
        }
        Unit::parse(&text, host)
    }

    fn parse(text: &str, host: &str) -> Result<Unit, String> {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let text = Vec::from_iter(lines).join("\n").replace("\\\n", " ");
        let (mut unit, mut command) = (Unit::default(), "");
        let words =
            |text| shlex::split(&expand(text, host)?).ok_or("the etcd service has an unclosed quote".to_owned());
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
                ("EnvironmentFile", file) if file.contains(['*', '?', '[']) => {
                    return Err(format!("the etcd service names its settings by the pattern {file}"));
                }
                ("EnvironmentFile", file) => unit.files.push(expand(file.trim_start_matches('-'), host)?),
                ("ExecStart", value) => command = value,
                _ => {}
            }
        }
        unit.files.retain(|file| !matches!(std::fs::exists(file), Ok(false)));
        let mut words = words(command)?.into_iter().filter(|word| word != "$DAEMON_ARGS");
        let runs_etcd = words.next().is_some_and(|program| Path::new(&program).ends_with("etcd"));
        unit.flags = words.collect();
        if !runs_etcd || unit.flags.iter().any(|flag| flag.contains('$')) {
            return Err(
                "the etcd service starts its member through another program, or with variables in its flags".into(),
            );
        }
        Ok(unit)
    }
}

/// Replaces systemd's specifiers.
fn expand(text: &str, host: &str) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('%') {
        expanded += before;
        expanded += match after.chars().next() {
            Some('%') => "%",
            Some('H') => host,
            Some('p' | 'N') => "etcd",
            _ => return Err("the etcd service has another specifier than %H, %N and %p in its settings".to_owned()),
        };
        rest = &after[1..];
    }
    Ok(expanded + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGE: (&str, &str, &str) = ("lib", "etcd.service", PACKAGED);

    fn with_files(files: &[(&str, &str, &str)]) -> Result<Unit, String> {
        let root = tempfile::tempdir().unwrap();
        for (place, name, text) in files {
            let dir = root.path().join(place).join("systemd/system");
            std::fs::create_dir_all(dir.join("etcd.service.d")).unwrap();
            std::fs::write(dir.join(name), text).unwrap();
        }
        Unit::read(root.path(), "host")
    }

    fn value<'u>(unit: &'u Unit, name: &str) -> &'u str {
        &unit.variables.iter().rfind(|(it, _)| it == name).unwrap().1
    }

    #[test]
    fn drop_ins_override_the_packaged_unit_in_order() {
        let unit = with_files(&[PACKAGE]).unwrap();
        assert_eq!(
            [value(&unit, "ETCD_NAME"), value(&unit, "ETCD_DATA_DIR")],
            ["host", "/var/lib/etcd/default"]
        );
        let unit = with_files(&[
            PACKAGE,
            ("etc", "etcd.service.d/2.conf", "Environment=\"ETCD_DATA_DIR=/my data\" A=b\r\n"),
            ("run", "etcd.service.d/1.conf", "Environment=ETCD_DATA_DIR=/first"),
            ("lib", "etcd.service.d/2.conf", "Environment=ETCD_DATA_DIR=/hidden"),
            ("etc", "etcd.service.d/3.conf.bak", "Environment=ETCD_DATA_DIR=/unused"),
        ]);
        assert_eq!(value(&unit.unwrap(), "ETCD_DATA_DIR"), "/my data");
    }

    #[test]
    fn an_own_unit_gives_its_files_and_flags() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().display();
        std::fs::write(format!("{dir}/etcd"), "").unwrap();
        let text = format!(
            "[Service]\nEnvironmentFile=-{dir}/%p\nEnvironmentFile=-{dir}/missing\n\
             ExecStart=/usr/local/bin/etcd \\\n  --name %H \\\n# --name=old \\\n  --data-dir=/100%%\n"
        );
        let expected = Unit {
            variables: Vec::new(),
            files: vec![format!("{dir}/etcd")],
            flags: ["--name", "host", "--data-dir=/100%"].map(String::from).into(),
        };
        assert_eq!(with_files(&[PACKAGE, ("usr/lib", "etcd.service", &text)]), Ok(expected));
    }

    #[test]
    fn a_unit_that_hides_the_settings_is_refused() {
        for line in [
            "ExecStart=/bin/sh -c 'etcd --data-dir=/data'",
            "ExecStart=/usr/bin/etcd --data-dir=${DIR}",
            "ExecStart=/usr/bin/etcd '",
            "Environment=ETCD_DATA_DIR=%S/etcd",
            "EnvironmentFile=/etc/etcd/*.conf",
        ] {
            assert!(with_files(&[PACKAGE, ("etc", "etcd.service.d/own.conf", line)]).is_err(), "{line}");
        }
    }
}
