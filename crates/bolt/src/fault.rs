//! What a walk over the pages finds, in the words of bbolt's check.

use std::fmt;

use crate::PageError;
use crate::error::PageFault;

/// An inconsistency in the file. Where bbolt reports the same one, the message matches.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("page {page}: already freed")]
    AlreadyFreed { page: u64 },
    #[error("page {page}: out of bounds: {mark} (stack: {stack})")]
    OutOfBounds { page: u64, mark: u64, stack: Stack },
    #[error("page {page}: multiple references (stack: {stack})")]
    MultipleReferences { page: u64, stack: Stack },
    #[error("page {page}: reachable freed")]
    ReachableFreed { page: u64 },
    #[error("page {page}: unreachable unfreed")]
    UnreachableUnfreed { page: u64 },
    #[error("page {page}: invalid type: {kind} (stack: {stack})")]
    InvalidType { page: u64, kind: String, stack: Stack },
    #[error("unexpected page type (flags: {flags:x}) for pgId:{page}")]
    UnexpectedType { page: u64, flags: u16 },
    /// Page 0 or 1 lacks the meta page flag.
    #[error("page {page}: has unexpected type/flags: {flags:x}")]
    MetaType { page: u64, flags: u16 },
    #[error(
        "the first key[0]=(hex){key} on {kind} page({page}) needs to be >= the key in the ancestor ({ancestor}). \
         Stack: {stack}"
    )]
    FirstKeyTooLow {
        page: u64,
        kind: &'static str,
        key: Hex,
        ancestor: Hex,
        stack: Stack,
    },
    #[error(
        "key[{index}]=(hex){key} on {kind} page({page}) needs to be > (found {found}) than previous element \
         (hex){previous}. Stack: {stack}"
    )]
    KeyOrder {
        page: u64,
        kind: &'static str,
        index: usize,
        key: Hex,
        found: char,
        previous: Hex,
        stack: Stack,
    },
    #[error(
        "key[{index}]=(hex){key} on {kind} page({page}) needs to be < than key of the next element in ancestor \
         (hex){next}. Pages stack: {stack}"
    )]
    KeyTooHigh {
        page: u64,
        kind: &'static str,
        index: usize,
        key: Hex,
        next: Hex,
        stack: Stack,
    },
    #[error("key[{index}] on leaf page({page}) is empty")]
    EmptyKey { page: u64, index: usize },
    /// A page that cannot be decoded.
    #[error("page {page}: {fault} (stack: {stack})")]
    Page { page: u64, fault: PageFault, stack: Stack },
    #[error("page {page}: {text}")]
    Unreadable { page: u64, text: String },
}

/// Bytes shown in hex.
#[derive(Clone, PartialEq, Eq)]
pub struct Hex(pub Vec<u8>);

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The number of pages of each type that the walk reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageCounts {
    pub branch: u64,
    pub leaf: u64,
    pub freelist: u64,
    /// Overflow pages of all the other types.
    pub overflow: u64,
}

/// The page IDs from a bucket's root down to a fault, formatted like a Go slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stack(pub Vec<u64>);

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (index, page) in self.0.iter().enumerate() {
            write!(f, "{}{page}", if index > 0 { " " } else { "" })?;
        }
        f.write_str("]")
    }
}

/// Converts a page error to a fault of the check.
pub(crate) fn page_fault(error: &PageError, stack: &[u64]) -> Fault {
    let (page, stack) = (error.page(), Stack(stack.to_vec()));
    match error.fault() {
        PageFault::OutOfBounds { mark } => Fault::OutOfBounds { page, mark: *mark, stack },
        fault => Fault::Page {
            page,
            fault: fault.clone(),
            stack,
        },
    }
}
