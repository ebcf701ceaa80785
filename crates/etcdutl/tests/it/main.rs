//! Restores, and the other commands, on files that real etcd wrote, on damaged ones, and through power cuts.

mod backup;
mod contract;
mod cuts;
mod damage;
mod fixtures;
mod recover;
mod replay;
mod restored;
