//! An ext4 file system in an image file, with the faults of a real disk: power loss, no space and unreadable sectors.
//!
//! It needs root and a loop device. The kernel releases the device when the caller's mount namespace ends.

#![allow(unsafe_code)] // two ioctls of ext4

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use rustix::fs::{FallocateFlags, SeekFrom, fallocate};
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Setter, ioctl};

use crate::sandbox::{command, output};

pub const BLOCK_BYTES: u64 = 4096;
/// This file owns the last blocks of the device. Each unreadable sector uses up one of them.
const SPARE_FILE: &str = "spare-blocks";
const SPARE_BLOCKS: u64 = 2048;
const BALLAST_FILE: &str = "ballast";
/// A second link to the file with the unreadable sector, so that no other file gets that sector.
const PIN_FILE: &str = "pinned";

pub struct Volume {
    image: PathBuf,
    pub mount_point: PathBuf,
    bytes: u64,
}

/// The argument of `EXT4_IOC_MOVE_EXT`, in blocks.
#[repr(C)]
struct MoveExtent {
    reserved: u32,
    donor_descriptor: u32,
    start: u64,
    donor_start: u64,
    length: u64,
    moved: u64,
}

/// A run of blocks that are adjacent in a file and on the device.
struct Extent {
    in_file: u64,
    on_device: u64,
    blocks: u64,
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the harness chooses UTF-8 paths")
}

impl Volume {
    /// Mounts the image `MOUNT_POINT.img`, after creating it if it does not exist.
    pub fn open(mount_point: &Path, bytes: u64) -> anyhow::Result<Volume> {
        let volume = Volume {
            image: mount_point.with_extension("img"),
            mount_point: mount_point.to_owned(),
            bytes,
        };
        fs::create_dir_all(mount_point)?;
        let is_new = !volume.image.exists();
        if is_new {
            File::create(&volume.image)?.set_len(bytes)?;
            command("mkfs.ext4", &["-q", "-m0", "-b4096", "-N2048", text(&volume.image)])?;
        }
        volume.mount()?;
        if is_new {
            volume.reserve_last_blocks()?;
        }
        Ok(volume)
    }

    pub fn mount(&self) -> anyhow::Result<()> {
        // `discard` keeps the image sparse.
        command("mount", &["-o", "loop,discard", text(&self.image), text(&self.mount_point)])
    }

    pub fn unmount(&self) -> anyhow::Result<()> {
        command("umount", &[text(&self.mount_point)])
    }

    /// Drops all that was not synced, and mounts the volume again. No process may have a file open on it.
    pub fn lose_power(&self) -> anyhow::Result<()> {
        const SHUTDOWN: Opcode = 0x8004_587d;
        const WITHOUT_FLUSHING_THE_JOURNAL: u32 = 2;
        let root = File::open(&self.mount_point)?;
        // SAFETY: EXT4_IOC_SHUTDOWN reads one u32.
        unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(WITHOUT_FLUSHING_THE_JOURNAL))? };
        drop(root);
        self.unmount()?;
        self.mount()
    }

    pub fn used_bytes(&self) -> anyhow::Result<u64> {
        let stats = rustix::fs::statvfs(&self.mount_point)?;
        Ok((stats.f_blocks - stats.f_bavail) * stats.f_frsize)
    }

    /// Takes all free space but `spared_bytes`.
    pub fn fill(&self, spared_bytes: u64) -> anyhow::Result<()> {
        let ballast = self.fill_with(BALLAST_FILE)?;
        ballast.set_len(ballast.metadata()?.len().saturating_sub(spared_bytes))?;
        Ok(ballast.sync_all()?)
    }

    pub fn free(&self) -> anyhow::Result<()> {
        fs::remove_file(self.mount_point.join(BALLAST_FILE))?;
        // Otherwise a power loss would bring the file back.
        Ok(File::open(&self.mount_point)?.sync_all()?)
    }

    fn fill_with(&self, name: &str) -> anyhow::Result<File> {
        let file = File::create(self.mount_point.join(name))?;
        match fallocate(&file, FallocateFlags::empty(), 0, self.bytes) {
            Err(Errno::NOSPC) => Ok(file),
            other => anyhow::bail!("filling {} gave {other:?}", self.mount_point.display()),
        }
    }

    fn reserve_last_blocks(&self) -> anyhow::Result<()> {
        let file = self.fill_with(SPARE_FILE)?;
        let last = self.last_extent()?;
        let end = (last.in_file + last.blocks) * BLOCK_BYTES;
        file.set_len(end)?;
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, punch, 0, end - SPARE_BLOCKS * BLOCK_BYTES)?;
        Ok(file.sync_all()?)
    }

    /// The extent of the spare file that ends where the device does.
    fn last_extent(&self) -> anyhow::Result<Extent> {
        let listing = output("filefrag", &["-e", text(&self.mount_point.join(SPARE_FILE))])?;
        let parse = |line: &str| {
            let numbers: Vec<u64> = line.split([' ', ':', '.']).filter_map(|word| word.parse().ok()).collect();
            let [_, in_file, _, on_device, _, blocks, ..] = numbers[..] else {
                return None;
            };
            Some(Extent {
                in_file,
                on_device,
                blocks,
            })
        };
        let is_last = |extent: &Extent| (extent.on_device + extent.blocks) * BLOCK_BYTES == self.bytes;
        let last = listing.lines().filter_map(parse).find(is_last);
        last.with_context(|| format!("no spare block is left:\n{listing}"))
    }

    /// Makes one block of a file fail every read and write with `EIO`, until [`Self::remap_sector`]. Returns false if
    /// the file has a hole there.
    ///
    /// The block moves to the end of the device, as in an online defragmentation, and the device then shrinks.
    pub fn break_sector(&self, path: &Path, block: u64) -> anyhow::Result<bool> {
        const MOVE_EXTENT: Opcode = 0xc028_660f;
        let file = File::options().read(true).write(true).open(path)?;
        let offset = block * BLOCK_BYTES;
        if rustix::fs::seek(&file, SeekFrom::Data(offset)) != Ok(offset) {
            return Ok(false);
        }
        fs::hard_link(path, self.mount_point.join(PIN_FILE))?;
        let donor = File::options().write(true).open(self.mount_point.join(SPARE_FILE))?;
        let spare = self.last_extent()?;
        let request = MoveExtent {
            reserved: 0,
            donor_descriptor: donor.as_raw_fd() as u32,
            start: block,
            donor_start: spare.in_file,
            length: 1,
            moved: 0,
        };
        file.sync_all()?;
        // SAFETY: the argument has the layout of `struct move_extent`, and the setter owns it for the call.
        unsafe { ioctl(&file, Setter::<MOVE_EXTENT, MoveExtent>::new(request)).context("moving the block")? };
        file.sync_all()?;
        self.resize_device(spare.on_device * BLOCK_BYTES)?;

        // A direct write evicts the block from the page cache, even if a process has mapped it.
        let direct = File::options().write(true).custom_flags(libc::O_DIRECT).open(path)?;
        let zeros = vec![0; 2 * BLOCK_BYTES as usize];
        let aligned = &zeros[zeros.as_ptr().align_offset(BLOCK_BYTES as usize)..][..BLOCK_BYTES as usize];
        let written = direct.write_all_at(aligned, offset);
        ensure!(written.is_err(), "the block still works");
        Ok(true)
    }

    /// Makes the broken sector work again. It holds zeros, as after a disk has remapped it.
    pub fn remap_sector(&self) -> anyhow::Result<()> {
        self.resize_device(self.bytes)?;
        fs::remove_file(self.mount_point.join(PIN_FILE))?;
        Ok(File::open(&self.mount_point)?.sync_all()?)
    }

    fn resize_device(&self, bytes: u64) -> anyhow::Result<()> {
        File::options().write(true).open(&self.image)?.set_len(bytes)?;
        let device = output("findmnt", &["--noheadings", "--output=SOURCE", text(&self.mount_point)])?;
        command("losetup", &["--set-capacity", device.trim()])
    }
}
