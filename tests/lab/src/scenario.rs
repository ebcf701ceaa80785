//! The scenarios of `tests/lab/scenarios`.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::checks::Check;
use crate::clients::routes::Route;
use crate::endurance::Random;
use crate::faults::catalogue::Kind;
use crate::faults::step::{Aim, Step, parse_schedule};
use crate::hosts::host::Release;
use crate::hosts::profile::Profile;

/// Each file's scenarios run in the CI stage of that name.
pub(crate) const GROUPS: [(&str, &str); 6] = [
    ("faults", include_str!("../scenarios/faults.toml")),
    ("harm", include_str!("../scenarios/harm.toml")),
    ("calm", include_str!("../scenarios/calm.toml")),
    ("doctor", include_str!("../scenarios/doctor.toml")),
    ("endurance", include_str!("../scenarios/endurance.toml")),
    ("kubernetes", include_str!("../scenarios/kubernetes.toml")),
];
const SCHEDULES: &str = include_str!("../schedules.toml");

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Tier {
    Default,
    Release,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    pub tier: Tier,
    #[serde(default = "three_of_ours")]
    pub members: Vec<Release>,
    #[serde(default)]
    pub profile: Profile,
    /// Flags, or variables as `NAME=VALUE`, for `all` members or for one such as `m1`. `$DIR` is the trial's directory.
    #[serde(default)]
    pub settings: BTreeMap<String, Vec<String>>,
    /// Each one is a name in `schedules.toml`, or has the steps themselves. It gets a new cluster.
    #[serde(default)]
    pub schedules: Vec<String>,
    /// Replaces `schedules`.
    pub random: Option<Random>,
    /// How often each cluster runs through its schedule.
    #[serde(default = "one")]
    pub rounds: usize,
    /// How many clusters get each schedule.
    #[serde(default = "one")]
    pub runs: u64,
    /// The names of routes, whose harm is counted.
    #[serde(default)]
    pub clients: Vec<String>,
    /// The maximum number of bulk writes per second, beside the other load of the check `history`.
    #[serde(default)]
    pub rate: u32,
    pub checks: Vec<Check>,
}

fn three_of_ours() -> Vec<Release> {
    vec![Release::Current; 3]
}

fn one<T: From<u8>>() -> T {
    T::from(1)
}

/// The scenarios of one group by name, before any change by the command line.
pub(crate) fn read_group(text: &str) -> anyhow::Result<BTreeMap<String, Value>> {
    Ok(toml::from_str(text)?)
}

impl Scenario {
    /// Each change is `KEY=VALUE`, where the value is TOML, JSON or a bare word.
    pub(crate) fn new(mut fields: Value, changes: &[String]) -> anyhow::Result<Scenario> {
        for change in changes {
            let (path, value) = change.split_once('=').with_context(|| format!("--set {change} lacks a value"))?;
            let field = path.split('.').try_fold(&mut fields, |table, key| {
                (table.is_object() || table.is_null()).then(|| &mut table[key])
            });
            let as_toml = read_group(&format!("value = {value}"))
                .ok()
                .and_then(|mut table| table.remove("value"));
            let parsed = as_toml.or_else(|| serde_json::from_str(value).ok());
            *field.with_context(|| format!("{path} names no field"))? = parsed.unwrap_or_else(|| value.into());
        }
        let scenario: Scenario = serde_json::from_value(fields)?;
        scenario.validate()?;
        Ok(scenario)
    }

    pub(crate) fn size(&self) -> u8 {
        self.members.len() as u8
    }

    pub(crate) fn has(&self, check: &Check) -> bool {
        self.checks.contains(check)
    }

    /// The steps of all rounds. Those in one group overlap, and a group begins when the cluster has recovered.
    pub(crate) fn groups(&self, schedule: &str, seed: u64) -> anyhow::Result<Vec<Vec<Step>>> {
        let named: BTreeMap<String, String> = toml::from_str(SCHEDULES)?;
        let text = named.get(schedule).map_or(schedule, String::as_str);
        parse_schedule(&vec![text; self.rounds].join(","), seed).with_context(|| format!("the schedule {schedule:?}"))
    }

    fn validate(&self) -> anyhow::Result<()> {
        ensure!((1..=7).contains(&self.members.len()), "it needs 1 to 7 members");
        ensure!(self.runs > 0, "it needs a run");
        ensure!(
            self.schedules.is_empty() == self.random.is_some(),
            "it needs either `schedules` or `random`"
        );
        let can_heal = self.profile == Profile::Healing;
        if let Some(random) = &self.random {
            ensure!(
                can_heal && self.has(&Check::History) && self.has(&Check::Restraint),
                "`random` needs the profile `healing`, `history` and `restraint`"
            );
            let applies =
                |check: &Check| matches!(check, Check::History | Check::Liveness | Check::Restraint | Check::Resources);
            ensure!(
                self.clients.is_empty() && self.checks.iter().all(applies),
                "`random` takes no `clients`, and no further checks but `liveness` and `resources`"
            );
            random.only.iter().try_for_each(|name| Kind::from_name(name).map(drop))?;
        }
        for schedule in &self.schedules {
            for Step { kind, aim, .. } in self.groups(schedule, 0)?.concat() {
                if let Aim::Host(host) = aim {
                    ensure!((1..=self.size()).contains(&host), "there is no member m{host}");
                }
                ensure!(can_heal || !kind.needs_healing(), "{} needs the profile `healing`", kind.name());
            }
        }
        ensure!(
            !self.has(&Check::Liveness) || self.has(&Check::History),
            "`liveness` needs `history`"
        );
        ensure!(!self.has(&Check::Resources) || self.random.is_some(), "`resources` needs `random`");
        let diagnoses = self.checks.iter().any(|check| matches!(check, Check::Diagnosis { .. }));
        ensure!(!diagnoses || self.clients.is_empty(), "`diagnosis` takes no `clients`");
        ensure!(
            !self.has(&Check::History) || !diagnoses && !self.has(&Check::KubernetesWorkload),
            "`history` needs a load of its own, so it excludes `diagnosis` and `kubernetes-workload`"
        );
        for name in &self.clients {
            ensure!(Route::named(name)?.supports(self.profile), "{name} does not support this profile");
        }
        let is_host = |name: &String| name == "all" || (1..=self.size()).any(|host| *name == format!("m{host}"));
        ensure!(self.settings.keys().all(is_host), "`settings` names no member");
        ensure!(
            !self.clients.is_empty() || !self.checks.iter().any(Check::judges_clients),
            "a check of harm needs `clients`"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn scenarios(group: &str) -> Vec<(String, Scenario)> {
        let load = |(name, fields): (String, Value)| {
            let scenario = Scenario::new(fields, &[]).unwrap_or_else(|error| panic!("{name}: {error:#}"));
            (name, scenario)
        };
        read_group(group).unwrap().into_iter().map(load).collect()
    }

    fn all_scenarios() -> Vec<(String, Scenario)> {
        GROUPS.iter().flat_map(|(_, group)| scenarios(group)).collect()
    }

    #[test]
    fn every_scenario_runs_in_a_stage_of_its_tier() {
        let lab = Path::new(env!("CARGO_MANIFEST_DIR"));
        assert_eq!(std::fs::read_dir(lab.join("scenarios")).unwrap().count(), GROUPS.len());
        let stages = std::fs::read_to_string(lab.join("../../.ci/stages.sh")).unwrap();
        for (group, text) in GROUPS {
            for (name, Scenario { tier, .. }) in scenarios(text) {
                let tier = format!("{tier:?}").to_lowercase();
                assert!(stages.contains(&format!("scenarios {group} {tier}")), "no stage runs {name}");
            }
        }
        let names = BTreeSet::from_iter(all_scenarios().into_iter().map(|(name, _)| name));
        assert_eq!(names.len(), all_scenarios().len(), "two scenarios have one name");
    }

    #[test]
    fn the_manuals_example_is_a_scenario() {
        let (_, rest) = include_str!("../../../docs/internals/testing.md").split_once("```toml\n").unwrap();
        let (example, _) = rest.split_once("```").unwrap();
        assert!(GROUPS.iter().any(|(_, group)| group.contains(example)), "{example}");
    }

    #[test]
    fn every_schedule_step_and_client_is_in_a_scenario() {
        let mut used = BTreeSet::from_iter(Kind::random().map(|kind| kind.name().to_owned()));
        let mut schedules = BTreeSet::new();
        for (_, scenario) in all_scenarios() {
            let steps = scenario.schedules.iter().flat_map(|it| scenario.groups(it, 0).unwrap().concat());
            used.extend(steps.map(|step| step.kind.name().to_owned()));
            used.extend(scenario.clients);
            schedules.extend(scenario.schedules);
        }
        for name in toml::from_str::<BTreeMap<String, String>>(SCHEDULES).unwrap().keys() {
            assert!(schedules.contains(name), "no scenario has the schedule {name}");
        }
        for name in Kind::all().map(Kind::name).chain(Route::all().map(|route| route.name)) {
            assert!(used.contains(name), "no scenario has {name}");
        }
    }

    #[test]
    fn errors_name_what_a_scenario_lacks() {
        let error = |text: &str, change: &str| {
            let fields = toml::from_str(&format!("schedules = ['kill']\nchecks = ['history']\n{text}")).unwrap();
            format!("{:#}", Scenario::new(fields, &[change.to_owned()]).unwrap_err())
        };
        assert_eq!(error("", "runs=2"), "missing field `tier`");
        assert_eq!(
            error("tier = 'default'", r#"schedules=["full-disk any 1s"]"#),
            "full-disk needs the profile `healing`"
        );
        assert_eq!(error("tier = 'default'", "tier.x=1"), "tier.x names no field");
        assert_eq!(error("tier = 'default'", "schedules=['kill m4']"), "there is no member m4");
        assert_eq!(error("tier = 'default'", "checks=['liveness']"), "`liveness` needs `history`");
        assert_eq!(error("tier = 'default'", "checks=['resources']"), "`resources` needs `random`");
        assert_eq!(
            error("tier = 'default'", "checks=[{ undisturbed-after = 0 }]"),
            "a check of harm needs `clients`"
        );
    }
}
