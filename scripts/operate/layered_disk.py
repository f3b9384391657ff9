"""A disk whose power can be cut. It needs root, and a mount namespace of its own.

It has two layers, as in scripts/chaos.d/lab: its file system lies in an image on another one. Shutting that one down loses all
that the upper one has not flushed.
"""

import fcntl
import os
import struct
import subprocess
from functools import partial
from pathlib import Path

from nodes import until

FS_IOC_SHUTDOWN, NOLOGFLUSH = 0x8004587D, 2


def shell(*words: object) -> bool:
    return subprocess.run([str(word) for word in words], capture_output=True, check=False).returncode == 0


class Disk:
    def __init__(self, home: Path, file_system: str) -> None:
        self.below, self.platter, self.mounted = home / "below", home / "platter", home / "mounted"
        self.platter.mkdir()
        self.mounted.mkdir()
        assert shell("truncate", "--size=5G", self.below) and shell("mkfs.ext4", "-q", self.below)
        assert shell("mount", "-o", "loop", self.below, self.platter)
        image = self.platter / "image"
        assert shell("truncate", "--size=4G", image) and shell(f"mkfs.{file_system}", "-q", image)
        assert shell("sync", "--file-system", image) and shell("mount", "-o", "loop", image, self.mounted)

    def cut(self) -> None:
        descriptor = os.open(self.platter, os.O_RDONLY)
        fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
        os.close(descriptor)

    def unmount(self) -> None:
        for path in self.mounted, self.platter:
            until(partial(shell, "umount", path), f"the unmounting of {path}")

    def remount(self) -> None:
        self.unmount()
        assert shell("mount", "-o", "loop", self.below, self.platter)
        assert shell("mount", "-o", "loop", self.platter / "image", self.mounted)
