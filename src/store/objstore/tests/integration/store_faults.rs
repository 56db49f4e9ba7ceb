//! How a bucket deals with the faults of its store.

use std::sync::Arc;

use koios_faulty_store::{FaultyStore, StoreFault};
use koios_model::BlockId;
use koios_objstore::{Bucket, ObjstoreError};

fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 1)
}

async fn bucket(faults: Vec<StoreFault>) -> (Arc<FaultyStore>, Bucket) {
    let faulty = Arc::new(FaultyStore::in_memory(7));
    let bucket = Bucket::from_store(faulty.clone(), None, id(1)).await.unwrap();
    faulty.set(faults);
    (faulty, bucket)
}

/// The replies to some creates are lost. Each object still has exactly one winner.
#[tokio::test]
async fn a_create_whose_answer_is_lost_has_one_winner() {
    let (_, bucket) = bucket(vec![StoreFault::LostReply { share: 0.5 }]).await;
    for round in 0..40u8 {
        let path = format!("k/{round}");
        let first = bucket.create_if_absent(&path, vec![round, 1]).await;
        let second = bucket.create_if_absent(&path, vec![round, 2]).await;
        assert!(first.is_ok(), "{first:?}");
        assert!(matches!(second, Err(ObjstoreError::Exists(_))), "{second:?}");
        assert_eq!(bucket.get(&path).await.unwrap(), vec![round, 1]);
    }
}

/// The store reports a conflict although there is no object. The create is repeated.
#[tokio::test]
async fn a_conflict_without_an_object_is_tried_again() {
    let (faulty, bucket) = bucket(vec![StoreFault::Conflict { share: 0.4 }]).await;
    let mut failed = 0;
    for round in 0..40u8 {
        match bucket.create_if_absent(&format!("k/{round}"), vec![round]).await {
            Ok(()) => assert_eq!(bucket.get(&format!("k/{round}")).await.unwrap(), vec![round]),
            Err(ObjstoreError::Store { detail, .. }) => {
                failed += 1;
                assert!(detail.contains("does not return"));
            }
            Err(e) => panic!("{e}: nobody was first"),
        }
    }
    assert!(failed < 10);
    faulty.set(Vec::new());
    bucket.create_if_absent("k/0", vec![0]).await.unwrap();
}

/// A store that ignores conditions is detected, and the bucket keeps its identity.
#[tokio::test]
async fn a_store_without_conditions_is_found_out_and_keeps_its_identity() {
    let faulty = Arc::new(FaultyStore::in_memory(7));
    faulty.set(vec![StoreFault::NoConditions]);
    let first = Bucket::from_store(faulty.clone(), None, id(1)).await.unwrap();
    let second = Bucket::from_store(faulty.clone(), None, id(2)).await.unwrap();
    assert!(!first.is_conditional() && !second.is_conditional());
    assert_eq!(first.id(), second.id());
    faulty.set(Vec::new());
    assert!(Bucket::from_store(faulty, None, id(3)).await.unwrap().is_conditional());
}

#[tokio::test]
async fn bodies_and_lists_are_what_the_faults_say() {
    let (faulty, bucket) = bucket(vec![StoreFault::Cut { share: 1.0 }]).await;
    bucket.put("x/y", b"0123456789".to_vec()).await.unwrap();
    assert!(bucket.get("x/y").await.is_err(), "so is a short object");
    assert!(bucket.get_range("x/y", 2..6).await.is_err(), "a short range is an error");
    faulty.set(vec![StoreFault::Flip { share: 1.0 }]);
    assert_ne!(bucket.get("x/y").await.unwrap(), "0123456789");
    faulty.set(vec![StoreFault::StaleLists, StoreFault::LateReads]);
    bucket.put("x/z", b"1".to_vec()).await.unwrap();
    assert_eq!(bucket.list("x").await.unwrap().len(), 1);
    assert!(matches!(bucket.get("x/z").await, Err(ObjstoreError::NotFound(_))));
    assert_eq!(bucket.get("x/z").await.unwrap(), "1");
    faulty.set(vec![StoreFault::Denied]);
    let refused = bucket.get("x/y").await.unwrap_err().to_string();
    assert!(refused.contains("credentials"), "{refused}");
}
