"""Writes format 2 segments as docs/internals/backup-format.md specifies them, with no code from the product."""

import hashlib
import json
import re
import struct

NAME = re.compile(r"log-\w{16}-(?P<last>\w{16})-\w{16}-(?P<after>\w{16})-r(?P<revision>\d+)-t\d+-(?P<to>\d+)-c(?P<clock>\d+)")


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return struct.pack("<I", crc ^ 0xFFFFFFFF)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def extend(history, term, count, step):
    """Adds segments of one empty entry each, `step` milliseconds apart. Returns the last Raft index."""
    newest = max(filter(None, (NAME.fullmatch(path.name) for path in history.iterdir())), key=lambda name: name["last"])
    index, before = int(newest["last"], 16), int(newest["after"], 16)
    revision, time, clock = int(newest["revision"]), int(newest["to"]), int(newest["clock"])
    for _ in range(count):
        index, time, clock = index + 1, time + step, clock + step
        after = int.from_bytes(hashlib.sha256(struct.pack(">4Q", before, index, term, 0)).digest()[:8], "big")
        # A raftpb.Entry with the fields Type, Term and Index.
        entry = b"\x08\x00\x10" + varint(term) + b"\x18" + varint(index)
        body = struct.pack("<I", len(entry)) + entry
        header = {"bytes": len(body), "gzip": False, "marks": [[time, 200, index, revision, []]]}
        content = b"quorate log 2\n" + json.dumps(header).encode() + b"\n" + body
        name = f"log-{index:016x}-{index:016x}-{before:016x}-{after:016x}-r{revision}-t{time}-{time}-c{clock}"
        (history / name).write_bytes(content + crc32c(content))
        before = after
    return index
