//! Offsets that producers commit in transactions: on a log, through loading, and to the end.

use coordinator::journal::InTransaction;
use engine::producers::ProducerError;
use replication::Verification;

use super::*;

const A: ProducerId = ProducerId(7);

type Groups = Runtime<SimEnv, coordinator::group::Groups>;

/// A transaction that its coordinator has confirmed, if that was necessary.
fn part(runtime: &Groups, epoch: i16) -> InTransaction {
    let epoch = ProducerEpoch(epoch);
    let guard = match runtime.verification(A, epoch, true).unwrap() {
        Verification::Ongoing => None,
        Verification::Needed(guard) => Some(guard),
    };
    InTransaction { producer: A, epoch, guard }
}

fn in_transaction(offset: i64) -> Request {
    match commit(offset) {
        Request::CommitOffsets(commit) => {
            Request::CommitOffsets(CommitOffsets { transactional: true, ..commit })
        }
        other => other,
    }
}

/// The marker of transaction `epoch`, whose client then goes on with the next epoch.
fn end(epoch: i16, coordinator_epoch: i32, commit: bool) -> replication::Marker {
    let epoch = ProducerEpoch(epoch + 1);
    replication::Marker { producer: A, epoch, coordinator_epoch, commit, bumped: true }
}

/// Whether a transaction is about to change the offset.
async fn is_pending(runtime: &Groups) -> bool {
    let topics = Some(vec![("t".into(), vec![0])]);
    let (group, require_stable) = ("g".into(), true);
    let fetch = FetchOffsets { group, topics, require_stable, ..FetchOffsets::default() };
    match runtime.request(Request::FetchOffsets(vec![fetch])).await.unwrap().reply {
        Reply::Offsets(fetched) => {
            let fault = fetched[0].topics.as_ref().unwrap()[0].1[0].fault;
            fault == Some(GroupFault::UnstableOffsetCommit)
        }
        other => panic!("{other:?}"),
    }
}

/// The machine is loaded anew from its log.
async fn again(env: &SimEnv, partition: &Partition<SimEnv>, runtime: &mut Groups) {
    runtime.stop();
    *runtime = lead(env, partition);
    runtime.loaded().await;
}

#[test]
fn offsets_count_with_the_marker_also_after_a_replay() {
    on_sim(|env| async move {
        let partition = partition(&env).await;
        _ = partition.assign(leadership(ME, 1, 1, &[ME])).await;
        let mut runtime = lead(&env, &partition);
        runtime.loaded().await;
        runtime.request(commit(5)).await.unwrap();
        for (epoch, commits) in [(0, false), (1, true), (2, false), (3, true)] {
            let before = fetch(&runtime).await.unwrap();
            runtime.request_for(part(&runtime, epoch), in_transaction(6)).await.unwrap();
            let offset = 10 + i64::from(epoch);
            runtime.request_for(part(&runtime, epoch), in_transaction(offset)).await.unwrap();
            for _ in 0..2 {
                assert_eq!(fetch(&runtime).await.unwrap(), before);
                assert!(is_pending(&runtime).await);
                again(&env, &partition, &mut runtime).await;
            }
            let after = if commits { Some(offset) } else { before };
            // The marker arrives again, at this machine and at the next one.
            for _ in 0..2 {
                runtime.end_transaction(&end(epoch, 1, commits)).await.unwrap();
                runtime.end_transaction(&end(epoch, 1, commits)).await.unwrap();
                assert_eq!(fetch(&runtime).await.unwrap(), after);
                assert!(!is_pending(&runtime).await);
                again(&env, &partition, &mut runtime).await;
            }
        }
        runtime.request(commit(1)).await.unwrap();
        assert_eq!(fetch(&runtime).await, Ok(Some(1)));
    });
}

#[test]
fn one_that_is_refused_takes_nothing_from_others() {
    on_sim(|env| async move {
        let partition = partition(&env).await;
        _ = partition.assign(leadership(ME, 1, 1, &[ME])).await;
        let runtime = lead(&env, &partition);
        runtime.loaded().await;
        let join = Join { takes_member_id: false, ..consumer() };
        let joined = runtime.request(Request::Join(join)).await.unwrap().reply;
        let Reply::Joined(joined) = joined else { panic!("{joined:?}") };

        let unconfirmed = InTransaction { guard: None, ..part(&runtime, 4) };
        let refused = runtime.request_for(unconfirmed, in_transaction(1)).await;
        assert_eq!(refused, Err(RequestError::Refused(ProposeError::NoTransaction)));
        let late = part(&runtime, 4);
        runtime.end_transaction(&end(4, 3, false)).await.unwrap();
        let refused = runtime.request_for(late, in_transaction(1)).await;
        let old =
            ProducerError::OldEpoch { id: A, epoch: ProducerEpoch(4), current: ProducerEpoch(5) };
        assert_eq!(refused, Err(RequestError::Refused(ProposeError::Producer(old))));
        let replaced = runtime.end_transaction(&end(5, 2, true)).await;
        let error = ProducerError::OldCoordinator { id: A, found: 2, current: 3 };
        assert_eq!(replaced, Err(RequestError::Refused(ProposeError::Producer(error))));

        let (group, member) = ("g".into(), joined.member);
        let beat = Heartbeat { group, member, generation: 1, ..Heartbeat::default() };
        let answer = runtime.request(Request::Heartbeat(beat)).await.unwrap();
        assert_eq!(answer.reply, Reply::Heartbeat(Ok(())), "the group lives on");
    });
}

#[test]
fn a_power_cut_leaves_whole_transactions() {
    kit::each_seed(30, |seed| {
        let sim = Sim::new(seed);
        let node = sim.node();
        // The coordinator's decision, and whether its marker was acknowledged.
        let decided: Rc<Cell<(i16, bool)>> = Rc::new(Cell::new((-1, true)));
        for round in 0..3 {
            let (env, decided) = (node.env(), decided.clone());
            env.clone().spawn(Queue::Request, async move {
                let partition = partition(&env).await;
                _ = partition.assign(leadership(ME, round, round, &[ME])).await;
                let runtime = lead(&env, &partition);
                runtime.loaded().await;
                let (mut epoch, ended) = decided.get();
                let commits = |epoch: i16| epoch % 3 != 0;
                if !ended {
                    runtime.end_transaction(&end(epoch, round, commits(epoch))).await.unwrap();
                    decided.set((epoch, true));
                }
                let expected = |epoch| (0..=epoch).rev().find(|at| commits(*at)).map(i64::from);
                loop {
                    let found = fetch(&runtime).await.unwrap();
                    assert_eq!(found, expected(epoch), "seed {seed}, after {epoch}");
                    epoch += 1;
                    let write = in_transaction(epoch.into());
                    // A transaction whose client got no response continues where it was.
                    runtime.request_for(part(&runtime, epoch), write).await.unwrap();
                    decided.set((epoch, false));
                    runtime.end_transaction(&end(epoch, round, commits(epoch))).await.unwrap();
                    decided.set((epoch, true));
                }
            });
            sim.run_for(Duration::from_millis(40 + 7 * seed));
            node.end(End::PowerCut);
        }
        assert!(decided.get().0 > 10, "seed {seed}: only {} transactions", decided.get().0);
    });
}
