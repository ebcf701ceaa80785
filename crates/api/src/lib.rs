//! Wire types and their decoding, IDs, the gRPC error table and limits. No I/O.
//!
//! The messages under [`pb`] are compiled from `proto/` by `cargo xtask codegen` and committed. Their `bytes` fields
//! are [`bytes::Bytes`], so that decoding a request copies nothing.

mod body;
mod canonical;
mod error;
mod ids;
pub mod limits;
mod methods;
mod nested;
pub mod quotas;
pub mod raft_logger;
pub mod release;
pub mod wire;

pub use body::Body;
pub use canonical::Layout;
pub use error::{Code, Error, Status};
pub use ids::{Birth, ClusterId, LeaseId, MemberId, RaftIndex, Revision, Term};
pub use methods::{METHODS, Method, MethodEntry, Shape};
pub use nested::{Nested, check_depth, with_enough_stack};

/// What `/version`, `Status` and the logs report.
pub const SERVER_VERSION: &str = "3.7.4";

/// As the query of a request, and over TLS also as an ALPN protocol, it gets a response from a member that is not ready.
pub const STARTING_MARK: &str = "starting=true";

/// In each response of a process that has no member, with the name of its state. The body of a 503 says why it waits.
pub const STATE_HEADER: &str = "quorate-state";
/// In the error of a follower that cannot forward a request with the caller's credentials.
pub const ASK_THE_LEADER: &str = "send the request to the leader";
/// How a proxy refuses `BackupStatus`. Its clients must not read a backup from elsewhere either.
pub const BACKUP_IN_NAMESPACE: &str =
    "the backup has other keys than this proxy's --namespace shows; connect to a member, and give full keys";

/// Separates the error from the advice when a member tells the others why it failed to start.
pub const NEXT_STEP: &str = " Next step: ";

/// etcd's message for a login as a user that was created without a password.
pub const NO_PASSWORD_USER: &str = "auth: authentication failed, password was given for no password user";

/// The oldest cluster version this server can join.
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// Appended to the last `SnapshotResponse`. Other clients skip it as an unknown field.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotWarning {
    #[prost(string, tag = "1000")]
    pub text: String,
}

/// The compiled protobuf messages, one module per package.
#[allow(clippy::all, missing_docs)]
pub mod pb {
    pub mod authpb {
        include!("gen/authpb.rs");
    }
    pub mod etcdserverpb {
        include!("gen/etcdserverpb.rs");
    }
    pub mod health {
        include!("gen/grpc.health.v1.rs");
    }
    pub mod leasepb {
        include!("gen/leasepb.rs");
    }
    pub mod membershippb {
        include!("gen/membershippb.rs");
    }
    pub mod mvccpb {
        include!("gen/mvccpb.rs");
    }
    pub mod quorate {
        include!("gen/quorate.v1.rs");
    }
    pub mod raftpb {
        include!("gen/raftpb.rs");
    }
    pub mod snappb {
        include!("gen/snappb.rs");
    }
    pub mod v3electionpb {
        include!("gen/v3electionpb.rs");
    }
    pub mod v3lockpb {
        include!("gen/v3lockpb.rs");
    }
    pub mod walpb {
        include!("gen/walpb.rs");
    }
    /// All of `proto/` as one `google.protobuf.FileDescriptorSet`, for code that needs field names and numbers at run
    /// time, such as the JSON gateway.
    pub const DESCRIPTORS: &[u8] = include_bytes!("gen/descriptors.bin");
}
