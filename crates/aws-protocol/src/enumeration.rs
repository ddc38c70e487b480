//! Reproduces the order in which AWS's error messages list the values of an enumeration.
//!
//! AWS stores the values in Java hash tables, and a message lists them bucket by bucket. There are
//! two variants: a fixed-size table for constraints of the API model, and `java.util.HashSet`. Both
//! were worked out from recorded messages, some of which are in the tests.

/// Number of buckets in the Java hash table that holds an enumeration of the API model. That table
/// never grows.
const MODEL_BUCKETS: u32 = 32;
/// Fewest buckets of a `java.util.HashSet`.
const SET_BUCKETS: u32 = 16;

/// Sorts an enumeration's values into the order in which AWS's validation errors list them.
///
/// `members` must be in the API model's order. Values that share a hash bucket are listed in
/// reverse.
pub(crate) fn in_model_error_order(members: &[&'static str]) -> Vec<&'static str> {
    let mut listed: Vec<&str> = members.iter().rev().copied().collect();
    listed.sort_by_key(|member| hash_code(member) % MODEL_BUCKETS);
    listed
}

/// Returns the members in the iteration order of a `java.util.HashSet`, given their insertion
/// order.
pub fn in_hash_set_order(mut members: Vec<&'static str>) -> Vec<&'static str> {
    let mut buckets = SET_BUCKETS;
    // A `HashSet` doubles its number of buckets when its load factor exceeds three quarters.
    while members.len() * 4 > buckets as usize * 3 {
        buckets *= 2;
    }
    members.sort_by_key(|member| {
        let hash = hash_code(member);
        (hash ^ (hash >> 16)) % buckets
    });
    members
}

/// Computes Java's `String.hashCode()`.
fn hash_code(text: &str) -> u32 {
    let units = text.encode_utf16();
    units.fold(0, |hash: u32, unit| {
        hash.wrapping_mul(31).wrapping_add(unit.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &'static str) -> Vec<&'static str> {
        text.split(' ').collect()
    }

    /// Each case lists an enumeration's values in the API model's order, and then in the order of
    /// AWS's error message.
    #[test]
    fn members_are_listed_as_in_messages_of_aws() {
        for (model, message) in [
            ("BUFFERED RESPONSE_STREAM", "RESPONSE_STREAM BUFFERED"),
            ("Allow Terminate", "Terminate Allow"),
            (
                "TRIM_HORIZON LATEST AT_TIMESTAMP",
                "LATEST AT_TIMESTAMP TRIM_HORIZON",
            ),
            ("x86_64 arm64", "x86_64 arm64"),
            ("PublishedVersions None", "PublishedVersions None"),
            ("json plain w3c raw parquet", "w3c raw json plain parquet"),
            (
                "HTTP AWS MOCK HTTP_PROXY AWS_PROXY",
                "HTTP MOCK AWS_PROXY HTTP_PROXY AWS",
            ),
            // `HEAD` and `POST` share a bucket.
            (
                "POST GET HEAD OPTIONS PUT PATCH DELETE",
                "HEAD POST PATCH DELETE PUT GET OPTIONS",
            ),
            // Some of these 27 values share a hash bucket, and the hash table must not grow.
            (
                "Seconds Microseconds Milliseconds Bytes Kilobytes Megabytes Gigabytes Terabytes Bits Kilobits \
                 Megabits Gigabits Terabits Percent Count Bytes/Second Kilobytes/Second Megabytes/Second \
                 Gigabytes/Second Terabytes/Second Bits/Second Kilobits/Second Megabits/Second Gigabits/Second \
                 Terabits/Second Count/Second None",
                "Gigabits/Second Gigabits Percent Terabits Bits Kilobits Megabytes/Second Kilobytes \
                 Megabits/Second Terabytes Bytes Count Gigabytes Milliseconds Count/Second Gigabytes/Second None \
                 Terabytes/Second Bytes/Second Megabits Kilobytes/Second Megabytes Microseconds Kilobits/Second \
                 Terabits/Second Bits/Second Seconds",
            ),
        ] {
            assert_eq!(in_model_error_order(&members(model)), members(message));
        }
    }

    #[test]
    fn a_set_grows_with_its_members() {
        assert_eq!(in_hash_set_order(members("b a")), ["a", "b"]);
        // `Q` and `A` share hash bucket 1 while the set has 16 buckets, and are in different
        // buckets once it has grown to 32.
        assert_eq!(in_hash_set_order(members("Q A")), ["Q", "A"]);
        let more = members("Q A b c d e f g h i j k l");
        let listed = in_hash_set_order(more);
        let position = |name| listed.iter().position(|member| *member == name);
        assert!(position("A") < position("Q"));
    }
}
