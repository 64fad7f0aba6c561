//! Detects the kind of disk under a directory from what Linux reports.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{major, minor};

use crate::profile::Profile;

/// Block devices by number, each a link to its place among the devices.
const DEVICES: &str = "/sys/dev/block";

/// What names of flash without a controller worth the name begin with: eMMC and SD cards, raw flash.
const FLASH: [&str; 3] = ["mmcblk", "mtdblock", "ubiblock"];

/// Devices made of devices made of devices: encrypted volumes on groups of arrays have three.
const LAYERS_MAX: usize = 8;

impl Profile {
    /// The profile of the disk that `dir` is on, or will be: [`Flash`](Self::Flash) or
    /// [`Ssd`](Self::Ssd). `None` if Linux does not say, as of file systems without a block device.
    #[must_use]
    pub fn of_disk(dir: &Path) -> Option<Self> {
        let dir = std::path::absolute(dir).ok()?;
        let about = dir.ancestors().find_map(|dir| fs::metadata(dir).ok())?;
        let number = format!("{}:{}", major(about.dev()), minor(about.dev()));
        of_device(&Path::new(DEVICES).join(number), LAYERS_MAX)
    }
}

fn of_device(device: &Path, layers: usize) -> Option<Profile> {
    let device = device.canonicalize().ok()?;
    let is_flash = device.iter().any(|part| {
        part.to_str().is_some_and(|part| FLASH.iter().any(|flash| part.starts_with(flash)))
    });
    if is_flash {
        return Some(Profile::Flash);
    }
    let below = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    let wears = layers > 0
        && below
            .into_iter()
            .any(|below| of_device(&below.path(), layers - 1) == Some(Profile::Flash));
    Some(if wears { Profile::Flash } else { Profile::Ssd })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_disk_is_known_by_its_device_and_by_what_that_is_made_of() {
        let dir = tempfile::tempdir().unwrap();
        let devices = dir.path().join("devices");
        let card = devices.join("mmc_host/mmc0/block/mmcblk0/mmcblk0p2");
        let disk = devices.join("pci/nvme/nvme0/nvme0n1");
        let sealed = devices.join("virtual/block/dm-0");
        for device in [&card, &disk, &sealed.join("slaves")] {
            fs::create_dir_all(device).unwrap();
        }
        assert_eq!(of_device(&card, LAYERS_MAX), Some(Profile::Flash));
        assert_eq!(of_device(&disk, LAYERS_MAX), Some(Profile::Ssd));
        symlink(&disk, sealed.join("slaves/nvme0n1")).unwrap();
        assert_eq!(of_device(&sealed, LAYERS_MAX), Some(Profile::Ssd));
        symlink(&card, sealed.join("slaves/mmcblk0p2")).unwrap();
        assert_eq!(of_device(&sealed, LAYERS_MAX), Some(Profile::Flash));
        assert_eq!(of_device(&devices.join("nothing"), LAYERS_MAX), None);
    }

    #[test]
    fn a_directory_is_looked_at_before_it_is_there() {
        let dir = tempfile::tempdir().unwrap();
        let here = Profile::of_disk(dir.path());
        assert_eq!(Profile::of_disk(&dir.path().join("not/yet")), here);
        assert_eq!(Profile::of_disk(Path::new("/proc")), None, "it is on no disk");
    }
}
