//! The order of timelines, and the owner of a URL.

use super::*;

/// Begins a timeline at the first of `seconds`, and fills it.
async fn continue_at(memory: &MemoryBucket, seconds: Range<i64>) -> Backup {
    let new = mk_backup(memory, seconds.start);
    let (ancestry, new) =
        (check_stopped(&new, 20, Duration::ZERO).await.unwrap(), new.sorted_last().await.unwrap());
    new.store_ancestry(&ancestry).await.unwrap();
    fill(new, [seconds.clone(), seconds]).await
}

#[tokio::test]
async fn timeline_follows_one_whose_clock_was_ahead() {
    for settings in [latest(), until(at(25))] {
        let memory = MemoryBucket::new(0);
        let older = mk_filled(&memory, [3600..3609, 3600..3609]).await;
        let new = continue_at(&memory, 20..30).await;
        assert_eq!(new.range().await.unwrap().unwrap().1, taken_at(29));
        assert_eq!(new.resumed_ancestor().await, Ok(None));
        assert_eq!(restore(&memory, 40, settings).await.unwrap().unwrap().source, new.timeline);
        restart(&older, 3620..3622).await;
        assert_eq!(new.resumed_ancestor().await, Ok(Some(older.timeline)));
    }
}

#[tokio::test]
async fn time_that_two_timelines_have_needs_a_choice() {
    let memory = MemoryBucket::new(0);
    let timeline = mk_filled(&memory, [3600..3609, 3600..3609]).await.timeline;
    continue_at(&memory, 20..30).await;
    assert_fails(restore(&memory, 4000, until(taken_at(3605))).await, "both have that time");
    let settings = RestoreSettings { timeline: Some(timeline), ..until(taken_at(3605)) };
    assert_eq!(restore(&memory, 4000, settings).await.unwrap().unwrap().point.time, at(3605));
}

#[tokio::test]
async fn time_does_not_skip_a_timeline_that_began_while_the_clock_was_ahead() {
    let memory = MemoryBucket::new(0);
    mk_filled(&memory, [0..9, 0..9]).await;
    let timeline = fill(mk_backup(&memory, 3600), [20..30, 20..30]).await.timeline;
    assert_fails(restore(&memory, 40, until(taken_at(29))).await, "both have that time");
    let settings = RestoreSettings { timeline: Some(timeline), ..until(taken_at(29)) };
    assert_eq!(restore(&memory, 40, settings).await.unwrap().unwrap().point.time, at(29));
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
            // The clock of these brokers falls behind.
            let broker = async {
                for sequence in 9..3000 {
                    put_journal(
                        &backup,
                        mk_journal(JournalName { node: NodeId(1), time: at(second / 10), run: 1, sequence }),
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
