//! The order of timelines, and the owner of a URL.

use super::*;

#[tokio::test]
async fn timeline_follows_its_source_although_the_clock_of_the_source_was_ahead() {
    let memory = MemoryBucket::new(0);
    let source = mk_filled(&memory, [3600..3609, 3600..3609]).await;
    restore(&memory, 20, latest()).await.unwrap();
    let restored = Backup::all(&source.bucket).await.unwrap().pop().unwrap();
    assert_eq!(restored.plan().await.unwrap().unwrap().source, source.timeline);
    let start = restored.required(&restored.timeline.start_key()).await.unwrap();
    let restored = fill(restored, [20..30, 20..30]).await;
    put(&restored, restored.timeline.start_key(), start).await;
    for settings in [latest(), until(at(25))] {
        assert_eq!(restore(&memory, 40, settings).await.unwrap().unwrap().source, restored.timeline);
    }
}

#[tokio::test]
async fn timeline_with_a_conflict_needs_a_time() {
    let memory = MemoryBucket::new(0);
    let backup = mk_filled(&memory, [0..9, 0..9]).await;
    put(&backup, backup.timeline.conflict_key(), Bytes::new()).await;
    assert_fails(restore(&memory, 100, latest()).await, "two copies of a cluster; set restore.time");
    assert_eq!(restore(&memory, 100, until(taken_at(5))).await.unwrap().unwrap().point.time, at(5));
}

#[tokio::test]
async fn url_stays_with_brokers_that_pause_after_a_long_wait() {
    for (last_seen, is_free) in [(30, true), (300, false)] {
        let (memory, mut writers) = (MemoryBucket::new(0), OtherWriters::default());
        let backup = mk_filled(&memory, [0..9, 0..9]).await;
        for second in [9, last_seen] {
            let own = mk_backup(&memory, second);
            let broker = async {
                for sequence in 9..3000 {
                    put_journal(
                        &backup,
                        mk_journal(JournalName { node: NodeId(1), time: at(second), run: 1, sequence }),
                    )
                    .await;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                biased;
                () = broker => panic!("the check does not end"),
                result = writers.check(&own, 20, Duration::ZERO) => assert_fails(result, "still written"),
            }
        }
        assert_eq!(writers.check(&mk_backup(&memory, 400), 20, Duration::ZERO).await.is_ok(), is_free);
    }
}
