//! The guarantees of an open file.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use engine::env::{BLOCK_ALIGN, Env, File, Open, Slice};
use futures_lite::future::{poll_once, zip};

use super::sleep;

/// The kernel's error for a descriptor that is not open for writing.
const EBADF: i32 = 9;

async fn create<E: Env>(env: &E, dir: &std::path::Path) -> E::File {
    env.open_file(&dir.join("a"), Open::Create).await.unwrap()
}

/// Bytes of which every eight say where in the file they are.
fn patterned(pos: u64, len: usize) -> Vec<u8> {
    (pos..pos + len as u64).map(|at| (at & !7).to_le_bytes()[(at & 7) as usize]).collect()
}

pub async fn direct_writes_are_read_through_the_page_cache<E: Env>(env: E, dir: PathBuf) {
    /// Memory for a direct write.
    #[repr(align(4096))]
    struct Block([u8; 2 * BLOCK_ALIGN]);
    struct Boxed(Box<Block>);
    impl std::ops::Deref for Boxed {
        type Target = [u8];
        fn deref(&self) -> &[u8] {
            &self.0.0
        }
    }
    let file = create(&env, &dir).await;
    file.write_at(vec![1; 20_000], 0).await.unwrap();
    let direct = env.open_file(&dir.join("a"), Open::Direct).await.unwrap();
    let block = Boxed(Box::new(Block([2; 2 * BLOCK_ALIGN])));
    assert_eq!(direct.write_synced(block, 4_096).await.unwrap().len(), 8_192);
    let expected = [&[1; 4_096][..], &[2; 8_192], &[1; 7_712]].concat();
    assert!(*file.read_at(0, 30_000).await.unwrap() == expected);
}

/// More parts than one call takes, so the first write is short.
pub async fn a_gathered_write_of_many_parts_is_whole<E: Env>(env: E, dir: PathBuf) {
    let file = env.open_file(&dir.join("a"), Open::Create).await.unwrap();
    let all = Slice::from(patterned(5, 3_000 * 33));
    let parts = (0..3_000).flat_map(|at| [all.part(0..0), all.part(at * 33..(at + 1) * 33)]);
    file.write_gathered(parts.collect(), 5).await.unwrap();
    assert!(*file.read_at(5, 200_000).await.unwrap() == *all);
    file.resize(77).await.unwrap();
    assert_eq!(file.size().await.unwrap(), 77);
}

pub async fn what_is_written_is_read_at_any_position<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_at(patterned(0, 20_480), 0).await.unwrap();
    for pos in [0, 1, 511, 512, 513, 4_095, 4_096, 4_097, 12_345] {
        for len in [1, 7, 512, 4_095, 4_096, 4_097, 8_000] {
            let read = file.read_at(pos, len).await.unwrap();
            assert_eq!(*read, patterned(pos, len), "{len} bytes at {pos}");
        }
    }
    assert_eq!(file.read_at(100, 0).await.unwrap().len(), 0);
    // Rewritten in the middle, the neighbours stay.
    file.write_at(vec![0xaa; 4_096], 8_192).await.unwrap();
    let read = file.read_at(8_190, 4_100).await.unwrap();
    assert_eq!(read[..2], patterned(8_190, 2));
    assert!(read[2..4_098].iter().all(|&byte| byte == 0xaa));
    assert_eq!(read[4_098..], patterned(12_288, 2));
    // A write past the end leaves zeros before it.
    file.write_at(vec![0xbb; 4_096], 40_960).await.unwrap();
    assert_eq!(file.size().await.unwrap(), 45_056);
    assert!(file.read_at(20_480, 20_480).await.unwrap().iter().all(|&byte| byte == 0));
}

pub async fn reads_end_with_the_file<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    assert_eq!(file.read_at(0, 10).await.unwrap().len(), 0, "an empty file");
    file.write_at(patterned(0, 8_192), 0).await.unwrap();
    file.resize(5_000).await.unwrap();
    assert_eq!(*file.read_at(4_999, 10).await.unwrap(), patterned(4_999, 1));
    assert_eq!(*file.read_at(4_000, 100_000).await.unwrap(), patterned(4_000, 1_000));
    assert_eq!(*file.read_at(0, 5_000).await.unwrap(), patterned(0, 5_000));
    for pos in [5_000, 5_001, 8_192, 1 << 40] {
        assert_eq!(file.read_at(pos, 10).await.unwrap().len(), 0, "at {pos}");
    }
}

pub async fn truncation_cuts_and_extends_to_any_length<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    for cut in [0, 1, 511, 512, 4_095, 4_096, 4_097, 10_000] {
        file.write_at(patterned(0, 12_288), 0).await.unwrap();
        file.resize(cut).await.unwrap();
        assert_eq!(file.size().await.unwrap(), cut);
        file.resize(30_001).await.unwrap();
        let read = file.read_at(0, 40_000).await.unwrap();
        assert_eq!(read.len(), 30_001);
        assert_eq!(read[..cut as usize], patterned(0, cut as usize));
        assert!(read[cut as usize..].iter().all(|&byte| byte == 0), "cut at {cut}");
        file.resize(0).await.unwrap();
    }
}

pub async fn allocation_extends_with_zeros<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.allocate(0, 1 << 20).await.unwrap();
    assert_eq!(file.size().await.unwrap(), 1 << 20);
    assert!(file.read_at(0, 1 << 20).await.unwrap().iter().all(|&byte| byte == 0));
    file.write_at(patterned(8_192, 4_096), 8_192).await.unwrap();
    file.allocate(0, 100).await.unwrap();
    file.allocate(4_096, 16_384).await.unwrap();
    assert_eq!(file.size().await.unwrap(), 1 << 20, "it never shortens");
    assert_eq!(*file.read_at(8_192, 4_096).await.unwrap(), patterned(8_192, 4_096));
    // Bytes that were cut off do not come back.
    file.resize(9_000).await.unwrap();
    file.allocate(9_000, 5_000).await.unwrap();
    let read = file.read_at(8_192, 100_000).await.unwrap();
    assert_eq!(read[..808], patterned(8_192, 808));
    assert_eq!(read[808..], vec![0; 5_000]);
}

pub async fn what_does_not_fit_is_refused<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_at(patterned(0, 4_096), 0).await.unwrap();
    let error = file.allocate(0, 1 << 55).await.unwrap_err();
    let kinds = [ErrorKind::StorageFull, ErrorKind::FileTooLarge];
    assert!(kinds.contains(&error.kind()), "{error:?}");
    assert_eq!(*file.read_at(0, 4_096).await.unwrap(), patterned(0, 4_096));
}

pub async fn any_sequence_of_changes_reads_as_in_memory<E: Env>(env: E, dir: PathBuf) {
    const LEN_MAX: u64 = 100_000;
    let file = create(&env, &dir).await;
    let mut model: Vec<u8> = Vec::new();
    for step in 0..60 {
        let (what, pos, len) = (env.random() % 8, env.random() % LEN_MAX, env.random() % 20_000);
        match what {
            0 => {
                file.resize(pos).await.unwrap();
                model.resize(pos as usize, 0);
            }
            1 => {
                file.allocate(pos, len + 1).await.unwrap();
                model.resize(model.len().max((pos + len + 1) as usize), 0);
            }
            2 => file.sync().await.unwrap(),
            what => {
                let bytes = vec![env.random() as u8; 1 + len as usize];
                let end = pos as usize + bytes.len();
                model.resize(model.len().max(end), 0);
                model[pos as usize..end].copy_from_slice(&bytes);
                match what < 5 {
                    true => drop(file.write_synced(bytes, pos).await.unwrap()),
                    false => file.write_at(bytes, pos).await.unwrap(),
                }
            }
        }
        let (from, count) = (env.random() % LEN_MAX, env.random() % LEN_MAX);
        let from = from.min(model.len() as u64);
        let to = (from + count).min(model.len() as u64);
        let read = file.read_at(from, count as usize).await.unwrap();
        assert!(read[..] == model[from as usize..to as usize], "step {step}: {count} at {from}");
        assert_eq!(file.size().await.unwrap(), model.len() as u64, "step {step}");
    }
}

pub async fn writes_in_flight_do_not_disturb_each_other<E: Env>(env: E, dir: PathBuf) {
    const WRITES: u64 = 32;
    let file = Rc::new(create(&env, &dir).await);
    let done = engine::wait::Watch::default();
    for number in 0..WRITES {
        let (file, done) = (file.clone(), done.clone());
        env.spawn(engine::env::Queue::Storage, async move {
            // Not in order, and of different lengths.
            let pos = (number * 7 % WRITES) * 16_384;
            let len = 4_096 * (1 + number as usize % 4);
            file.write_synced(patterned(pos, len), pos).await.unwrap();
            assert_eq!(*file.read_at(pos, len).await.unwrap(), patterned(pos, len));
            done.raise(done.value() + 1);
        });
    }
    done.reach(WRITES).await.unwrap();
    file.sync().await.unwrap();
    for number in 0..WRITES {
        let (pos, len) = ((number * 7 % WRITES) * 16_384, 4_096 * (1 + number as usize % 4));
        assert_eq!(*file.read_at(pos, len).await.unwrap(), patterned(pos, len));
    }
}

pub async fn long_reads_and_writes_are_whole<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    let len = (3 << 20) + 4_096;
    file.write_at(patterned(4_096, len), 4_096).await.unwrap();
    let read = file.read_at(4_099, len - 7).await.unwrap();
    assert!(read[..] == patterned(4_099, len - 7));
}

pub async fn a_dropped_read_harms_nobody<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_at(patterned(0, 1 << 18), 0).await.unwrap();
    for round in 0..50u64 {
        let dropped = file.read_at(round * 1_000, 100_000);
        drop(poll_once(dropped).await);
        let never_polled = file.read_at(0, 100_000);
        drop(never_polled);
        let pos = round * 777;
        assert_eq!(*file.read_at(pos, 5_000).await.unwrap(), patterned(pos, 5_000));
    }
    drop(poll_once(file.read_at(0, 1 << 18)).await);
    drop(file);
    sleep(&env, Duration::from_millis(5)).await;
    assert_eq!(env.list(&dir).await.unwrap()[0].len, 1 << 18);
}

pub async fn a_dropped_write_lands_in_its_place_or_not<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_synced(vec![1; 65_536], 0).await.unwrap();
    for block in [1, 5, 9] {
        let dropped = file.write_synced(vec![2; 8_192], block * 4_096);
        drop(poll_once(dropped).await);
        // Beside it work goes on.
        file.write_at(vec![3; 4_096], (block + 2) * 4_096).await.unwrap();
    }
    sleep(&env, Duration::from_millis(100)).await;
    let read = file.read_at(0, 65_536).await.unwrap();
    assert_eq!(read.len(), 65_536);
    for (index, sector) in read.chunks(512).enumerate() {
        let allowed: &[u8] = match index / 8 {
            1 | 2 | 5 | 6 | 9 | 10 => &[1, 2],
            3 | 7 | 11 => &[3],
            _ => &[1],
        };
        assert!(allowed.contains(&sector[0]), "sector {index} is {}", sector[0]);
        assert!(sector.iter().all(|&byte| byte == sector[0]), "sector {index} is torn");
    }
}

pub async fn two_openings_are_one_file<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    let reader = env.open_file(&dir.join("a"), Open::Read).await.unwrap();
    let writer = env.open_file(&dir.join("a"), Open::Write).await.unwrap();
    let first = file.write_synced(vec![1; 4_096], 0);
    let second = writer.write_synced(vec![2; 4_096], 4_096);
    let (first, second) = zip(first, second).await;
    first.and(second).unwrap();
    assert_eq!(*reader.read_at(4_095, 2).await.unwrap(), [1, 2]);
    writer.resize(100).await.unwrap();
    assert_eq!(reader.size().await.unwrap(), 100);
    assert_eq!(file.read_at(0, 4_096).await.unwrap().len(), 100);
}

pub async fn a_file_for_reading_refuses_changes<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_at(vec![1; 4_096], 0).await.unwrap();
    let reader = env.open_file(&dir.join("a"), Open::Read).await.unwrap();
    assert_eq!(reader.write_at(vec![2], 0).await.unwrap_err().raw_os_error(), Some(EBADF));
    assert_eq!(reader.write_synced(vec![2], 0).await.unwrap_err().raw_os_error(), Some(EBADF));
    assert!(reader.resize(0).await.is_err());
    assert!(reader.allocate(0, 8_192).await.is_err());
    assert_eq!(*reader.read_at(0, 8_192).await.unwrap(), [1; 4_096]);
}

pub async fn what_is_cached_is_there_at_once<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir).await;
    file.write_at(vec![5; 70_000], 0).await.unwrap();
    let mut at_once = 0;
    for pos in 0..40 {
        let mut reading = Box::pin(file.read_at(pos * 1_000, 30_000));
        if let Some(read) = poll_once(&mut reading).await {
            assert_eq!(read.unwrap().len(), 30_000);
            at_once += 1;
        }
    }
    // The simulator makes some of them wait.
    assert!(at_once > 10, "{at_once} of 40");
}

pub async fn a_volume_is_synced<E: Env>(env: E, dir: PathBuf) {
    create(&env, &dir).await.write_at(vec![1; 10], 0).await.unwrap();
    env.sync_volume(&dir).await.unwrap();
    let gone = env.sync_volume(&dir.join("none")).await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound);
}
