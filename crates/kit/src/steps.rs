//! Common handler steps: update or delete one document, list documents page by page.

use crate::{Context, DocumentType, Error, StoredDocument, page, transact};

/// The maximum number of documents that are examined for one page of a list, so that no request
/// reads the whole store. If the list's filter matches few of them, the page is short.
const EXAMINED: usize = 2_000;
/// The number of documents that are read at once.
const BATCH: usize = 500;

impl Context {
    /// Updates one document in one transaction. `change` computes the update, and runs again after
    /// a write conflict. Returns `None` if there is no such document.
    ///
    /// # Errors
    /// `change` fails, in which case nothing is written, or every attempt hit a conflict.
    pub async fn update<T: DocumentType, R>(
        &self,
        name: &str,
        mut change: impl FnMut(&mut StoredDocument<T>) -> Result<R, Error>,
    ) -> Result<Option<R>, Error> {
        let result = transact!(self, |plan| {
            let Some(mut found) = self.get::<T>(name).await? else {
                return Ok(None);
            };
            let result = change(&mut found)?;
            plan.replace(&found)?;
            result
        })?;
        Ok(Some(result))
    }

    /// Deletes one document and returns it. Returns `None` if there is no such document.
    ///
    /// # Errors
    /// The controllers do not respond, or every attempt hit a conflict.
    pub async fn delete<T: DocumentType>(
        &self,
        name: &str,
    ) -> Result<Option<StoredDocument<T>>, Error> {
        transact!(self, |plan| {
            let Some(found) = self.get::<T>(name).await? else {
                return Ok(None);
            };
            plan.delete(&found);
            Some(found)
        })
    }

    /// Returns one page of a list in name order, and the token of the next page. Only documents
    /// whose names start with `prefix` are listed. `take` converts a document to an item, or skips
    /// it. `after` is the name in the token of the previous page ([`page::after`]). A page may be
    /// short, or even empty, although a next page exists.
    pub async fn list<T: DocumentType, I>(
        &self,
        prefix: &str,
        after: Option<String>,
        limit: usize,
        mut take: impl FnMut(StoredDocument<T>) -> Option<I>,
    ) -> Result<(Vec<I>, Option<String>), Error> {
        let (mut items, mut after) = (Vec::new(), after);
        let (mut examined, mut batch) = (0, limit);
        while examined < EXAMINED {
            batch = batch.clamp(1, BATCH);
            let (found, more) = self.scan::<T>(prefix, after.as_deref(), batch).await?;
            let count = found.len();
            for (index, document) in found.into_iter().enumerate() {
                after = Some(document.name.clone());
                items.extend(take(document));
                if items.len() >= limit {
                    let is_last = !more && index + 1 == count;
                    let next = after.filter(|_| !is_last);
                    return Ok((items, next.as_deref().map(page::token)));
                }
            }
            if !more {
                return Ok((items, None));
            }
            examined += count;
            batch *= 2;
        }
        Ok((items, after.as_deref().map(page::token)))
    }
}

#[cfg(test)]
mod tests {

    use hearth_aws_protocol::codes;
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{InMemoryPlatform, NewDocument, run};

    #[derive(Debug, Serialize, Deserialize)]
    struct Number(usize);

    impl DocumentType for Number {
        const KIND: &'static str = "test/number";
    }

    fn context(count: usize) -> Context {
        let cx = InMemoryPlatform::new(0).context(&"123456789012".parse().unwrap());
        for number in 0..count {
            let mut plan = cx.plan();
            let name = format!("n{number:04}");
            plan.create(NewDocument::new(&name, &Number(number)))
                .unwrap();
            assert!(run(cx.commit(plan)).unwrap());
        }
        cx
    }

    #[test]
    fn a_change_is_made_again_if_another_writer_was_faster() {
        let cx = context(1);
        let mut calls = 0;
        let changed = run(cx.update("n0000", |found: &mut StoredDocument<Number>| {
            calls += 1;
            if calls == 1 {
                let faster = |found: &mut StoredDocument<Number>| {
                    found.value.0 += 10;
                    Ok(())
                };
                run(cx.update("n0000", faster))?;
            }
            found.value.0 += 1;
            Ok(found.value.0)
        }));
        assert_eq!((changed.unwrap(), calls), (Some(11), 2));
        let missing = run(cx.update("none", |_: &mut StoredDocument<Number>| Ok(())));
        assert_eq!(missing.unwrap(), None);
        let rejected = run(cx.update("n0000", |found: &mut StoredDocument<Number>| {
            found.value.0 = 0;
            Err::<(), _>(Error::new(codes::VALIDATION, "no"))
        }));
        assert!(rejected.is_err());
        let found = run(cx.get::<Number>("n0000")).unwrap().unwrap();
        assert_eq!(found.value.0, 11);
    }

    #[test]
    fn pages_of_a_filtered_list_hold_each_match_once() {
        let cx = context(2_500);
        for (divisor, limit, max_pages) in [(1, 1_000, 3), (7, 50, 8), (2_499, 10, 2)] {
            let (mut items, mut after, mut pages) = (Vec::new(), None, 0);
            loop {
                let take = |found: StoredDocument<Number>| {
                    let number = found.value.0;
                    number.is_multiple_of(divisor).then_some(number)
                };
                let (page, next) = run(cx.list("n", after, limit, take)).unwrap();
                assert!(page.len() <= limit);
                items.extend(page);
                pages += 1;
                let Some(next) = next else { break };
                after = page::after(&next);
            }
            let expected: Vec<_> = (0..2_500_usize)
                .filter(|number| number.is_multiple_of(divisor))
                .collect();
            assert_eq!(items, expected);
            assert!(pages <= max_pages, "{pages} pages of {limit}");
        }
    }
}
