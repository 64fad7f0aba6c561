"""An ext4 file system on a loop device, which can lose all that was not synced."""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

from .waiting import until

# Sparse, and well above the reserve of a regional node.
IMAGE_SIZE = "4G"

# From Linux's include/uapi/linux/ext4.h and major.h.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
LOOP_MAJOR = 7


class Disk:
    def __init__(self, root: Path) -> None:
        self.root, self.image = root, root.with_suffix(".img")
        root.mkdir(exist_ok=True)
        run("mke2fs", "-t", "ext4", "-q", self.image, IMAGE_SIZE)
        self.mount()

    def mount(self) -> None:
        run("mount", "-o", "loop", self.image, self.root)

    async def unmount(self) -> None:
        def unmounted() -> bool:
            if self.root.is_mount():
                run("umount", self.root)
            return True

        await until(f"{self.root} is unmounted", unmounted)

    def lose_power(self) -> None:
        """Stops the file system without writing its data or journal, until the next mount."""
        root = os.open(self.root, os.O_RDONLY)
        try:
            # On a plain directory, the call would stop the machine's own file system.
            if not self.root.is_mount() or os.major(os.fstat(root).st_dev) != LOOP_MAJOR:
                raise RuntimeError(f"{self.root} is not the root of a loop device")
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(root)


def run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(done.stderr.partition("\n")[0])
