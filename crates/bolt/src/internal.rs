//! For Quorate's other crates only. No release promises these items.

pub use crate::label::Label;
pub use crate::previous::previous_commit;
pub use crate::readahead::Leaves;
