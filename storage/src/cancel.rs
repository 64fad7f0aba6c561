//! Removes the rows of deliveries that were completed before they were written.

use rustc_hash::FxHashMap;

use crate::{Batch, Family, Op, references};

/// Removes each queue row and message that these batches put and then delete, with its deletes. They
/// are consecutive batches that [may wait](Batch::may_wait).
pub fn cancel_completed(batches: &mut [&mut Batch]) {
    let ops = || batches.iter().flat_map(|it| it.ops());
    // For each put, how many references are left.
    let (mut puts, mut left) = (FxHashMap::default(), Vec::new());
    let put_of = |op| match op {
        &Op::Put { family: family @ (Family::Queue | Family::Message), ref key, ref value } => {
            left.push(if family == Family::Queue { 1 } else { references::count(value)? });
            puts.insert((family.number(), &key[..]), left.len() - 1);
            Some(left.len() - 1)
        }
        Op::Delete { family: Family::Queue, key } => {
            puts.remove(&(Family::Queue.number(), &key[..])).inspect(|put| left[*put] = 0)
        }
        Op::Release { key, count } => (puts.get(&(Family::Message.number(), &key[..])).copied())
            .inspect(|put| left[*put] = left[*put].saturating_sub(*count)),
        Op::Put { .. }
        | Op::Delete { .. }
        | Op::DeletePrefix { .. }
        | Op::Append { .. }
        | Op::Trim { .. } => None,
    };
    let mut puts = Vec::from_iter(ops().map(put_of)).into_iter();
    if left.contains(&0) {
        for batch in batches {
            batch.retain(|_| puts.next().flatten().is_none_or(|put| left[put] > 0));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyBuf;

    /// `+` puts a queue row and `-` deletes it; `M` puts a message of two references and `r` releases one.
    fn batch(text: &str) -> Batch {
        let mut batch = Batch::new();
        for word in text.split_whitespace() {
            let key = KeyBuf::from_slice(&word.as_bytes()[1..]);
            let value = vec![references::COUNTED, 0, 0, 0, 2].into();
            batch.push(match &word[..1] {
                "+" => Op::Put { family: Family::Queue, key, value },
                "-" => Op::Delete { family: Family::Queue, key },
                "M" => Op::Put { family: Family::Message, key, value },
                _ => Op::Release { key, count: 1 },
            });
        }
        batch
    }

    #[test]
    fn only_rows_that_are_put_and_then_deleted_are_removed() {
        for (before, after) in [
            (["+a +b", "-a -z"], ["+b", "-z"]),
            (["-a", "+a"], ["-a", "+a"]),
            (["Mm +a +b", "-a rm -b rm rz"], ["", "rz"]),
            (["Ma +a +b", "-a ra"], ["Ma +b", "ra"]),
        ] {
            let mut batches = before.map(batch);
            cancel_completed(&mut batches.each_mut());
            assert_eq!(batches, after.map(batch), "{before:?}");
        }
    }
}
