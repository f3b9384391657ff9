//! The guarantees of an open file in the page cache.

use std::io::ErrorKind;
use std::path::PathBuf;

use engine::env::{Env, File, Open, Paged, Persist};
use futures_lite::future::poll_once;

use super::filled;

fn create<E: Env>(env: &E, dir: &std::path::Path) -> E::Paged {
    env.open_paged(&dir.join("a"), Open::Create).unwrap()
}

pub async fn what_is_put_is_read_at_any_position<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir);
    assert_eq!((file.len().unwrap(), file.read_at(0, 10).await.unwrap().len()), (0, 0));
    let bytes: Vec<u8> = (0..20_000u32).map(|at| (at / 7) as u8).collect();
    file.put(&bytes[..777], 0).unwrap();
    file.put(&bytes[777..], 777).unwrap();
    file.put(&[], 5).unwrap();
    for (pos, len) in [(0, 20_000), (1, 1), (776, 3), (4_095, 4_098), (19_999, 50), (20_000, 1)] {
        let read = file.read_at(pos, len).await.unwrap();
        let end = (pos as usize + len).min(bytes.len());
        assert_eq!(*read, bytes[pos as usize..end], "{len} bytes at {pos}");
    }
    file.sync().await.unwrap();
    // Past the end: zeros before it.
    file.put(&[9], 30_000).unwrap();
    assert_eq!(file.len().unwrap(), 30_001);
    assert!(file.read_at(20_000, 10_000).await.unwrap().iter().all(|&byte| byte == 0));
}

pub async fn any_sequence_of_puts_and_cuts_reads_as_in_memory<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir);
    let mut memory: Vec<u8> = Vec::new();
    for step in 0..60 {
        let random = env.random();
        let (pos, len) = ((random % 9_000) as usize, (random >> 20) as usize % 6_000);
        match random >> 60 {
            0 => {
                file.truncate(pos as u64).unwrap();
                memory.resize(pos, 0);
            }
            1 => file.sync().await.unwrap(),
            _ => {
                memory.resize(memory.len().max(pos + len), 0);
                memory[pos..pos + len].fill(step);
                file.put(&vec![step; len], pos as u64).unwrap();
                if len == 0 {
                    memory.truncate(file.len().unwrap() as usize);
                }
            }
        }
        assert_eq!(file.len().unwrap(), memory.len() as u64);
        assert_eq!(*file.read_at(0, 20_000).await.unwrap(), memory[..], "step {step}");
    }
}

pub async fn both_kinds_of_files_are_one<E: Env>(env: E, dir: PathBuf) {
    let path = dir.join("a");
    let file = env.open(&path, Open::Create).await.unwrap();
    file.write_at(filled(&env, 8_192, 7), 0, Persist::Written).await.unwrap();
    drop(file);
    let paged = env.open_paged(&path, Open::Write).unwrap();
    assert_eq!(*paged.read_at(4_000, 200).await.unwrap(), [7; 200]);
    paged.put(&[8; 100], 8_192).unwrap();
    paged.sync().await.unwrap();
    drop(paged);
    let file = env.open(&path, Open::Read).await.unwrap();
    assert_eq!(*file.read_at(8_191, 200).await.unwrap(), [&[7][..], &[8; 100]].concat());
    let twice = env.open_paged(&path, Open::Create).err().unwrap();
    assert_eq!(twice.kind(), ErrorKind::AlreadyExists);
    let none = env.open_paged(&dir.join("none"), Open::Write).err().unwrap();
    assert_eq!(none.kind(), ErrorKind::NotFound);
}

pub async fn what_is_cached_is_there_at_once<E: Env>(env: E, dir: PathBuf) {
    let file = create(&env, &dir);
    file.put(&[5; 70_000], 0).unwrap();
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

pub async fn a_paged_file_for_reading_refuses_changes<E: Env>(env: E, dir: PathBuf) {
    create(&env, &dir).put(&[1; 10], 0).unwrap();
    let file = env.open_paged(&dir.join("a"), Open::Read).unwrap();
    assert!(file.put(&[2], 0).is_err() && file.truncate(3).is_err());
    assert_eq!(*file.read_at(0, 20).await.unwrap(), [1; 10]);
}

pub async fn a_volume_is_synced<E: Env>(env: E, dir: PathBuf) {
    create(&env, &dir).put(&[1; 10], 0).unwrap();
    env.sync_volume(&dir).await.unwrap();
    let gone = env.sync_volume(&dir.join("none")).await.unwrap_err();
    assert_eq!(gone.kind(), ErrorKind::NotFound);
}
