//! Bounded retries: a loop that follows a backoff.
//!
//! The caller decides which errors may be retried.

use std::future::Future;

use hearth_core::Backoff;

use crate::random::Random;

/// Retries `call` while it fails with an error that `may_retry` accepts, up to `attempts`
/// calls in all.
pub async fn retry<T, E, F>(
    backoff: Backoff,
    attempts: u32,
    random: &dyn Random,
    may_retry: impl Fn(&E) -> bool,
    mut call: impl FnMut() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut failed = 0;
    loop {
        let error = match call().await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        failed += 1;
        if failed >= attempts || !may_retry(&error) {
            return Err(error);
        }
        tokio::time::sleep(backoff.jittered(failed - 1, random.u64())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::SeededRandom;

    #[tokio::test]
    async fn retry_ends_at_success_at_the_limit_and_at_a_final_error() {
        let backoff = Backoff::from_millis(0, 0);
        let random = SeededRandom::new(1);
        for (responses, expected, calls) in [
            (vec![Err("again"), Ok(1)], Ok(1), 2),
            (vec![Err("again"); 5], Err("again"), 3),
            (vec![Err("final"), Ok(1)], Err("final"), 1),
        ] {
            let mut created = 0;
            let response = retry(
                backoff,
                3,
                &random,
                |error| *error == "again",
                || {
                    created += 1;
                    let response: Result<i32, &str> = responses[created - 1];
                    async move { response }
                },
            )
            .await;
            assert_eq!((response, created), (expected, calls));
        }
    }
}
