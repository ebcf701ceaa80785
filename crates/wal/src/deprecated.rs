//! Released names of items that have been renamed. Each module here is re-exported by the module that it is named after.

pub mod snap {
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "renamed to `save_with_progress`")]
    pub fn save_telling(
        disk: &world::DynDisk,
        dir: &std::path::Path,
        snapshot: &api::pb::raftpb::Snapshot,
        on_progress: &mut dyn FnMut(crate::snap::Saved),
    ) -> Result<(), crate::SnapError> {
        crate::snap::save_with_progress(disk, dir, snapshot, on_progress)
    }
}
