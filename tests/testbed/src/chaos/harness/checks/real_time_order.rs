//! Checks that the responses to client requests respect real-time order, using the Raft log index
//! of each. If a request starts after another has finished, its index must not be lower, and a
//! write's index must be higher.

/// A completed request, with its start and end times and the log index that its response reflects.
#[derive(Debug, Clone)]
pub struct IndexedRequest {
    /// Names the request in error messages.
    pub description: String,
    pub began_ns: u64,
    pub ended_ns: u64,
    pub index: u64,
    /// Whether the request is a write. Two writes never share an index.
    pub is_write: bool,
}

pub fn check(requests: &[IndexedRequest]) -> Result<(), String> {
    let mut by_begin: Vec<&IndexedRequest> = requests.iter().collect();
    by_begin.sort_by_key(|request| request.began_ns);
    let mut by_end = by_begin.clone();
    by_end.sort_by_key(|request| request.ended_ns);
    let mut ended = by_end.into_iter().peekable();
    // Of the requests that ended before the current one started, the one with the highest index.
    let mut highest_finished: Option<&IndexedRequest> = None;
    for request in by_begin {
        while let Some(earlier) = ended.next_if(|earlier| earlier.ended_ns < request.began_ns) {
            if highest_finished
                .is_none_or(|highest_finished| highest_finished.index < earlier.index)
            {
                highest_finished = Some(earlier);
            }
        }
        let Some(earlier) = highest_finished else {
            continue;
        };
        if request.index < earlier.index || (request.is_write && request.index == earlier.index) {
            return Err(format!(
                "{} has index {}, but {} finished before it started, with index {}",
                request.description, request.index, earlier.description, earlier.index
            ));
        }
    }
    Ok(())
}

#[test]
fn detects_stale_read() {
    let request = |what: &str, began_ns, ended_ns, index, is_write| IndexedRequest {
        description: what.to_owned(),
        began_ns,
        ended_ns,
        index,
        is_write,
    };
    let write = request("write", 0, 10, 7, true);
    let during = request("read", 5, 12, 6, false);
    let after = request("read", 11, 12, 6, false);
    let same = request("read", 11, 12, 7, false);
    assert_eq!(check(&[write.clone(), during]), Ok(()));
    assert_eq!(check(&[write.clone(), same]), Ok(()));
    assert!(check(&[after, write.clone()]).is_err());
    let second = request("write", 11, 12, 7, true);
    assert!(check(&[write, second]).is_err());
}
