//! For Quorate's other crates only. No release promises these items.

pub use crate::label::Label;
pub use crate::layout::{Content, ImageSlice, Layout};
pub use crate::leaves::{Leaves, Place, leaf_bytes};
pub use crate::previous::previous_commit;
pub use crate::reclaim::reads::ReclaimReads;
pub use crate::slices::{Bounds, LeafSlice};
pub use crate::survey::{Survey, certain_len};
