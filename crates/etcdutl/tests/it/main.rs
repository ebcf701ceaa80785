//! Tests of restore and the other commands: on files that etcd wrote, on corrupt files, and with power losses.

mod backup;
mod contract;
mod cuts;
mod damage;
mod fixtures;
mod recover;
mod replay;
mod restored;
