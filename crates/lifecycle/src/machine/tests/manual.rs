//! Runs each row of the table in `docs/internals/lifecycle.md#the-decision`.

use super::*;
use crate::decide::{Course, Force, Standing, course, tests as stored};
use crate::succession::Recovery;
use crate::ticket::{Invitation, Ticket};

const PAGE: &str = include_str!("../../../../../docs/internals/lifecycle.md");
const ALL: [&str; 3] = ["a", "b", "c"];

/// One of the processes that a row describes.
struct Process {
    config: Config,
    first: Event,
    local: Local,
    backup: Result<(), String>,
}

fn with_data(standing: Standing) -> Process {
    Process {
        first: Event::Undecided(Box::new(standing)),
        ..without_data(None, |_| {})
    }
}

fn without_data(ticket: Option<Ticket>, set_flags: fn(&mut Config)) -> Process {
    let mut config = Config {
        auto_join: false,
        strict_bootstrap: true,
        ..config("a", &ALL)
    };
    set_flags(&mut config);
    Process {
        config,
        first: Event::Empty(ticket),
        local: ROOMY,
        backup: Ok(()),
    }
}

fn processes(cell: &str) -> Vec<Process> {
    let recovered = |recovery| with_data(stored::recovered(recovery, Force::No));
    let blank = || without_data(None, |_| {});
    vec![match cell {
        "has data" => with_data(stored::standing(Force::No)),
        "has data, and a [spent](data-directory.md#forced-new-clusters) `--force-new-cluster`" => {
            return [Force::Spent, Force::Completed].map(stored::standing).map(with_data).into();
        }
        "is [superseded](#superseded-members)" => with_data(Standing {
            verdict: Some(stored::verdict()),
            ..stored::standing(Force::No)
        }),
        "has `--force-new-cluster`" => with_data(stored::standing(Force::Once)),
        "has that flag twice" => with_data(stored::standing(Force::Twice)),
        "first starts after a recovery, or a restore of itself alone" => recovered(stored::rivals()),
        "was refused at that start, or cannot read `member/predecessor`" => {
            return [Recovery::Refused, Recovery::Unreadable(String::new())].map(recovered).into();
        }
        "is empty" => blank(),
        "is empty, with traces of an earlier cluster" => {
            let (mut with_files, mut with_backup) = (blank(), blank());
            with_files.local.has_leftovers = true;
            with_backup.backup = Err("it holds a backup".to_owned());
            return vec![with_files, with_backup];
        }
        "is empty, with the state `existing`" => without_data(None, |flags| flags.join_existing = true),
        "has that state, and a [ticket](data-directory.md#tickets) to found" => {
            without_data(Some(Ticket::Found), |flags| flags.join_existing = true)
        }
        "is empty, with `--auto-join`" => without_data(None, |flags| flags.auto_join = true),
        "is empty after `etcdutl rejoin`" => {
            without_data(Some(Ticket::Join(Invitation::new(ClusterId(9), ALL.map(url).into()))), |_| {})
        }
        "has unusable data, and `--auto-join`" => Process {
            first: unusable(),
            ..without_data(None, |flags| flags.auto_join = true)
        },
        "is empty, with `--strict-bootstrap=false`" => without_data(None, |flags| flags.strict_bootstrap = false),
        "has that flag, and the state `existing`" => {
            without_data(None, |flags| (flags.strict_bootstrap, flags.join_existing) = (false, true))
        }
        _ => panic!("no process is written for {cell:?}"),
    }]
}

/// `None` stands for a row in which the member must make no survey.
fn surveys(cell: &str) -> Vec<Option<Vec<Response>>> {
    let from = |name, status| Response { url: url(name), status };
    let blank = |name| from(name, empty(&config(name, &ALL)));
    let listing = |names: &[&str], change: &dyn Fn(&mut ExistingCluster)| {
        let mut status = running(names, Some("etcd-cluster"));
        change(status.cluster.as_mut().unwrap());
        vec![from("b", status)]
    };
    let (own_id, own_cluster) = derive_ids(&config("a", &ALL)).unwrap();
    let responses = match cell {
        "are not asked" => return vec![None],
        "have a successor" => vec![stored::responses("m1 serves alone")],
        "have no leader" => ["silence", "m1 has no leader"].map(stored::responses).into(),
        "serve, also as another cluster" => ["m3 serves", "m1 serves a stranger"].map(stored::responses).into(),
        "include a survivor with more data" => vec![stored::responses("m3 claims with more")],
        "are all empty" | "are all empty, with the same list and token" => vec![vec![blank("b"), blank("c")]],
        "are empty or silent" => vec![vec![blank("b")], Vec::new()],
        "are silent" => vec![Vec::new()],
        "were restored, and have not run" => vec![listing(&ALL, &|cluster| {
            cluster.is_restored = true;
            cluster.members.iter_mut().for_each(|member| member.client_urls.clear());
        })],
        "list an unstarted member at its peer URL" => vec![listing(&ALL, &|cluster| {
            (cluster.members[0].name, cluster.members[0].client_urls) = Default::default();
        })],
        "confirm by a quorum that this initial member has never run" => vec![listing(&ALL, &|cluster| {
            (cluster.cluster_id, cluster.members[0].id) = (own_cluster, own_id.0);
            cluster.members[0].client_urls.clear();
        })],
        "list it as started, or not at all" => vec![listing(&ALL, &|_| {}), listing(&ALL[1..], &|_| {})],
        "list it" => vec![listing(&ALL, &|_| {})],
        "have removed it" | "are the recovered cluster" => vec![listing(&ALL[1..], &|_| {})],
        "are another cluster" => vec![listing(&ALL, &|cluster| cluster.cluster_id = ClusterId(10))],
        _ => panic!("no survey is written for {cell:?}"),
    };
    responses.into_iter().map(Some).collect()
}

/// The words with which the table's last cell must begin.
fn outcome(process: &Process, responses: Option<&Vec<Response>>) -> &'static str {
    let mut lifecycle = Lifecycle::new(process.config.clone(), starting().settings);
    let mut event = process.first.clone();
    for second in 0..60 {
        event = match lifecycle.feed(Duration::from_secs(second), event) {
            Action::List => Event::Listed(process.config.initial_cluster.clone()),
            Action::Survey { .. } => Event::Surveyed(Survey {
                failures: Vec::new(),
                responses: responses.expect("the others are not asked").clone(),
                callers: Vec::new(),
                local: Local {
                    has_verdict: true,
                    ..process.local
                },
            }),
            Action::CheckBackup => Event::Done(process.backup.clone()),
            Action::Store(Task::Spend(_)) => Event::Done(Ok(())),
            Action::Start(Entry::Decided(decided)) => {
                let Event::Undecided(standing) = &process.first else {
                    unreachable!()
                };
                return match course(standing, Some(&decided)).unwrap() {
                    Course::Resume => "resumes",
                    Course::Force { .. } => "forces",
                };
            }
            // An initial member takes part in the founding, however late it is.
            Action::Start(Entry::Form { .. }) if responses.unwrap()[0].status.cluster.is_none() => return "founds",
            Action::Start(Entry::Form { .. } | Entry::Join(_)) => return "joins",
            Action::Start(Entry::AsEtcd { .. }) => return "starts by its flags",
            Action::Ask { .. } => return "asks the leader",
            Action::Exit(End::Failed) => return "fails",
            Action::Exit(End::Removed) => return "exits",
            action => panic!("the table has no word for {action:?}"),
        };
    }
    "waits"
}

#[test]
fn the_manual_says_what_a_member_does_at_startup() {
    let table = PAGE.lines().skip_while(|line| *line != "| the member | the others | it |");
    let rows = Vec::from_iter(table.take_while(|line| line.starts_with('|')).skip(2));
    assert!(!rows.is_empty());
    for row in rows {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        for process in processes(cells[1]) {
            for responses in surveys(cells[2]) {
                let found = outcome(&process, responses.as_ref());
                assert!(cells[3].starts_with(found), "{row}: it {found}");
            }
        }
    }
}
