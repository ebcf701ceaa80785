//! For Quorate's other crates only. No release promises these items.

macro_rules! features {
    ($($name:ident),*) => {
        /// A gate that the code can ask for. A test checks that each is in [`crate::feature_gates::GATES`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $($name),*
        }

        impl Feature {
            pub const ALL: &[Feature] = &[$(Feature::$name),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Feature::$name => stringify!($name)),*
                }
            }
        }
    };
}

features!(
    CompactHashCheck,
    EarlyCommit,
    FastFailover,
    FastLeaseKeepAlive,
    FastStartup,
    InitialCorruptCheck,
    LeaseCheckpoint,
    LeaseCheckpointPersist,
    PriorityRequest,
    SelfRepair,
    SetMemberLocalAddr,
    StepAside,
    StopGRPCServiceOnDefrag,
    TxnModeWriteWithSharedBuffer
);
