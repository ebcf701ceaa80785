use backup::{Link, Meta, Moment, Point, Relation, SnapshotObject};

use super::*;

struct Backup(tempfile::TempDir);

impl Backup {
    fn new() -> Backup {
        Backup(tempfile::tempdir().unwrap())
    }

    fn add(&self, seconds: i64, cluster: u64, parent: Option<HistoryName>) -> HistoryName {
        let name = HistoryName {
            begun: Moment { seconds },
            id: 1,
        };
        let snapshot = SnapshotObject::name(Point { index: 1, hash: 1 }, name.begun, 1, 1);
        let mut files = vec![snapshot, Meta { cluster, recipients: 0 }.to_string()];
        if let Some(parent) = parent {
            let link = Link {
                parent,
                relation: Relation::Restored,
                index: 1,
                tip: 1,
                clock: 1,
            };
            files.push(link.to_string());
        }
        let path = self.0.path().join(name.to_string());
        std::fs::create_dir(&path).unwrap();
        for file in files {
            std::fs::write(path.join(file), "only the name is read").unwrap();
        }
        name
    }

    fn list(&self, verified: Option<HistoryName>) -> Histories {
        list(&format!("file://{}", self.0.path().display()), &[], verified).unwrap()
    }
}

#[test]
fn only_the_histories_of_this_cluster_and_its_successors_are_compared() {
    let backup = Backup::new();
    let _earlier_with_same_id = backup.add(1, 7, None);
    let own = backup.add(2, 7, None);
    let successor = backup.add(3, 8, Some(own));
    assert_eq!(backup.list(Some(own)).doubt(None), None);
    let unrelated = backup.add(4, 9, None);

    let listed = backup.list(Some(own));
    let names = |histories: &[History]| histories.iter().map(|history| history.name).collect::<Vec<_>>();
    assert_eq!(names(&listed.own), [own]);
    assert_eq!(names(&listed.successors), [successor]);
    assert_eq!(names(&listed.strangers), [unrelated]);
    assert!(listed.doubt(None).is_some());
    assert_eq!(backup.list(None).strangers.len(), 4, "an empty directory names no cluster");
}

#[test]
fn a_later_history_with_the_same_id_does_not_stand_in_for_a_deleted_one() {
    let (deleted, backup) = (Backup::new().add(1, 7, None), Backup::new());
    backup.add(2, 7, None);
    let listed = backup.list(Some(deleted));
    assert!(listed.doubt(None).is_some());
    assert_eq!(listed.newest_proven(), None);
}

#[test]
fn two_current_histories_leave_the_choice_to_the_operator() {
    let backup = Backup::new();
    let own = backup.add(1, 7, None);
    backup.add(2, 8, Some(own));
    backup.add(3, 9, Some(own));
    assert!(backup.list(Some(own)).doubt(None).is_some());
}
