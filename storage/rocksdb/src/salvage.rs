//! Rewrites a column family without its unreadable rows.
//!
//! Reads skip a damaged block ([`crate::damage`]), but a compaction that reaches it fails, and so
//! does every later write. The readable rows are then copied into one file, which replaces the
//! family. The damaged file is kept for inspection.
//!
//! ```text
//! salvage/<family>.sst     the readable rows
//! salvage/<family>.ready   the copy is complete and now replaces the family
//! salvage/000012.sst       a damaged file, unchanged
//! salvage/others/          while rows are copied: the family without its damaged file
//! ```
//!
//! A crash before `ready` changes nothing. After it, the next start resumes the salvage.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{DB, IngestExternalFileOptions, SstFileWriter};
use verge_storage::{Family, KeyRange, StoreError};

use crate::open::{Opening, family};
use crate::{column_family, damage, error};

/// Where it happens, in the data directory.
const DIR: &str = "salvage";

/// The family and the path of the damaged file that an error names.
pub(crate) fn damaged(db: &DB, detail: &str) -> Option<(Family, PathBuf)> {
    let name = table_name(detail, db.path())?;
    let files = db.live_files().ok()?;
    let file = files.iter().find(|file| file.name.trim_start_matches('/') == name)?;
    Some((Family::from_name(&file.column_family_name)?, db.path().join(name)))
}

/// The first table file name in an error, such as `000012.sst`. RocksDB does not quote paths, so
/// the directory cannot be parsed out of the text: it is known, and removed before the search.
fn table_name(detail: &str, dir: &Path) -> Option<String> {
    let dir = error::one_line(&format!("{}/", dir.to_string_lossy().trim_end_matches('/')));
    let detail = detail.replace(&dir, "/");
    let is_table =
        |word: &&str| word.strip_suffix(".sst").is_some_and(|number| number.parse::<u64>().is_ok());
    let words = detail.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    words.map(|word| word.trim_end_matches('.')).find(is_table).map(str::to_owned)
}

/// Writes a family anew without the damaged file.
pub(crate) fn rewrite(
    db: &mut DB,
    opening: &Opening,
    of: Family,
    damaged: &Path,
) -> Result<(), StoreError> {
    let dir = opening.config.dir.join(DIR);
    let failed = |error: io::Error| error::create(&error, &dir);
    fs::create_dir_all(&dir).map_err(failed)?;
    let others = Others { dir: dir.join("others"), of, damaged };
    let rows = copy_rows(db, opening, of, &dir, &others);
    others.remove();
    let rows = rows?;
    if let Some(name) = damaged.file_name() {
        // It may be kept from an earlier try.
        let _ = fs::hard_link(damaged, dir.join(name));
    }
    let ready = dir.join(format!("{of}.ready"));
    File::create(&ready).and_then(|file| file.sync_all()).map_err(failed)?;
    File::open(&dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    replace(db, opening, of)?;
    tracing::error!(
        family = %of,
        rows,
        kept = %dir.display(),
        "a column family was rewritten without the rows of a damaged file; a backup may have them"
    );
    Ok(())
}

/// Whether a crash interrupted one.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    Family::ALL.into_iter().any(|of| dir.join(DIR).join(format!("{of}.ready")).exists())
}

/// Ends what a crash interrupted.
pub(crate) fn finish(db: &mut DB, opening: &Opening) -> Result<(), StoreError> {
    let dir = opening.config.dir.join(DIR);
    for of in Family::ALL {
        if dir.join(format!("{of}.ready")).exists() {
            replace(db, opening, of)?;
        }
    }
    Ok(())
}

/// Puts the readable rows of a family into one file; how many they are.
fn copy_rows(
    db: &DB,
    opening: &Opening,
    of: Family,
    dir: &Path,
    others: &Others<'_>,
) -> Result<u64, StoreError> {
    let path = rows_file(dir, of);
    // Of an earlier try.
    let _ = fs::remove_file(&path);
    let options = opening.family(of, true);
    let mut file = SstFileWriter::create(&options);
    file.open(&path).map_err(|error| error::disk(&error))?;
    let mut count = 0;
    let mut left = Some(KeyRange::all());
    let mut beside = None;
    while let Some(range) = left.take() {
        let mut last = range.start.to_vec();
        let mut rows = db.raw_iterator_cf(family(db, of));
        rows.seek(&range.start);
        while let Some((key, value)) = rows.item() {
            file.put(key, value).map_err(|error| error::disk(&error))?;
            count += 1;
            last.clear();
            last.extend_from_slice(key);
            rows.next();
        }
        if rows.status().is_err() {
            left = damage::beyond(db, of, &last, &range);
            let to = left.as_ref().map(|left| &left.start[..]);
            let beside = beside.get_or_insert_with(|| others.open(db, opening));
            damage::within(db, beside.as_ref().unwrap_or(db), of, &last, to, |key, value| {
                count += 1;
                file.put(key, value).map_err(|error| error::disk(&error))
            })?;
        }
    }
    if count > 0 {
        file.finish().map_err(|error| error::disk(&error))?;
    } else {
        drop(file);
        let _ = fs::remove_file(&path);
    }
    Ok(count)
}

/// A family without its damaged file. Its keys are those of all rows outside the damage, among them
/// rows between those that are damaged.
struct Others<'a> {
    dir: PathBuf,
    of: Family,
    damaged: &'a Path,
}

impl Others<'_> {
    /// Links the other files and has RocksDB make a database of them. `None`: it cannot, and rows between
    /// the damaged ones are looked for in the damaged block.
    fn open(&self, db: &DB, opening: &Opening) -> Option<DB> {
        // Of an earlier try.
        self.remove();
        match self.link(db).and_then(|()| self.repair(opening).map_err(io::Error::other)) {
            Ok(others) => Some(others),
            Err(error) => {
                tracing::warn!(%error, family = %self.of, "rows beside damaged ones may be left out");
                None
            }
        }
    }

    fn link(&self, db: &DB) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        let files = db.live_files().map_err(io::Error::other)?;
        for file in files.iter().filter(|file| file.column_family_name == self.of.name()) {
            let name = file.name.trim_start_matches('/');
            if self.damaged.file_name().is_some_and(|damaged| damaged != name) {
                fs::hard_link(self.damaged.with_file_name(name), self.dir.join(name))?;
            }
        }
        Ok(())
    }

    fn repair(&self, opening: &Opening) -> Result<DB, rocksdb::Error> {
        let options = opening.family(self.of, true);
        DB::repair(&options, &self.dir)?;
        let families = [column_family::DEFAULT, self.of.name()];
        DB::open_cf_for_read_only(&options, &self.dir, families, false)
    }

    fn remove(&self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

/// Gives the family its rows. Done again, it comes to the same.
fn replace(db: &mut DB, opening: &Opening, of: Family) -> Result<(), StoreError> {
    let dir = opening.config.dir.join(DIR);
    let rows = rows_file(&dir, of);
    let ready = dir.join(format!("{of}.ready"));
    let failed = |error: &rocksdb::Error| error::disk(error);
    // Without the file it has been taken over: only the mark is left.
    if rows.exists() || !has_rows(db, of) {
        db.drop_cf(of.name()).map_err(|error| failed(&error))?;
        db.create_cf(of.name(), &opening.family(of, true)).map_err(|error| failed(&error))?;
    }
    if rows.exists() {
        let options = IngestExternalFileOptions::default();
        db.ingest_external_file_cf_opts(family(db, of), &options, vec![&rows])
            .map_err(|error| failed(&error))?;
        fs::remove_file(&rows).map_err(|error| error::create(&error, &dir))?;
    }
    fs::remove_file(&ready).map_err(|error| error::create(&error, &dir))
}

fn has_rows(db: &DB, of: Family) -> bool {
    let mut rows = db.raw_iterator_cf(family(db, of));
    rows.seek_to_first();
    rows.valid()
}

fn rows_file(dir: &Path, of: Family) -> PathBuf {
    dir.join(format!("{of}.sst"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_name_is_found_whatever_the_directory_is_called() {
        for dir in ["/d", "/d/", ".", "0", "/my  data\t(2)", "/a: b\n", "/7.sst/x 8.sst", "/größe"]
        {
            let said = format!("Corruption: block checksum mismatch in {dir}/000012.sst offset 0");
            let name = table_name(&error::one_line(&said), Path::new(dir));
            assert_eq!(name.as_deref(), Some("000012.sst"), "{dir:?}");
        }
        assert_eq!(table_name("IO error: /7.sst/000004.log: failed", Path::new("/7.sst")), None);
    }
}
