//! The parts of objects that were uploaded in parts. They can be read individually, and clients ask
//! for their sizes and checksums. Each keeps the file that its upload wrote.

use std::ops::Range;
use std::sync::Arc;

use s3s::dto::{
    Checksum, GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts,
    ObjectPart, StorageClass,
};
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};

use super::customer_keys::customer_key;
use super::error::{self, RequestError};
use super::files::ChecksumValue;
use super::garbage::FileRef;
use super::reading::{self, ByteSelection, ObjectRequest, ReadCondition};
use super::store::BucketStore;
use super::versions::{Version, timestamp};
use crate::store::{StoreError, Transaction, from_stored, params};

/// The maximum number of parts per response.
const PAGE_MAX: i32 = 1_000;
/// The attributes that `GetObjectAttributes` can return.
const ATTRIBUTES: [&str; 5] = [
    "Checksum",
    "ETag",
    "ObjectParts",
    "ObjectSize",
    "StorageClass",
];

/// A part of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) number: i32,
    pub(super) size: i64,
    pub(super) file: String,
    /// The checksum, if the upload had an algorithm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sum: Option<ChecksumValue>,
}

impl Part {
    pub(super) fn into_file(self) -> FileRef {
        FileRef {
            name: self.file,
            size: self.size.unsigned_abs(),
        }
    }
}

/// Returns the parts of an object. It has none if it was written in a single request.
fn read(tx: &Transaction<'_>, bucket: &str, version: &Version) -> Result<Vec<Part>, StoreError> {
    if !version.entry.has_parts {
        return Ok(Vec::new());
    }
    let sql = "SELECT parts FROM s3_versions WHERE bucket = $1 AND key = $2 AND ordinal = $3";
    let values = params![bucket, version.key.as_bytes(), version.ordinal];
    let (parts,) = tx.first::<(String,)>(sql, values)?.unwrap_or_default();
    Ok(from_stored(&parts)?)
}

/// Returns the files of a version, in the order of their content. A delete marker has none.
pub(super) fn files(
    tx: &Transaction<'_>,
    bucket: &str,
    version: &Version,
) -> Result<Vec<FileRef>, StoreError> {
    if !version.entry.has_parts {
        let size = version.entry.size;
        return Ok(Vec::from_iter(
            version.file.clone().map(|name| FileRef { name, size }),
        ));
    }
    Ok(read(tx, bucket, version)?
        .into_iter()
        .map(Part::into_file)
        .collect())
}

/// The details of a part that a request reads by its number.
pub(super) struct SelectedPart {
    /// The object's number of parts.
    pub(super) count: usize,
    pub(super) sum: Option<ChecksumValue>,
}

/// Returns the byte range of a part within its object, and its details if the object has parts.
/// `number` counts from 1, also if the numbers of the upload had gaps.
pub(super) fn range(
    tx: &Transaction<'_>,
    bucket: &str,
    version: &Version,
    number: i32,
) -> Result<(Range<u64>, Option<SelectedPart>), RequestError> {
    let parts = read(tx, bucket, version)?;
    if parts.is_empty() && number == 1 {
        return Ok((0..version.entry.size, None));
    }
    let mut start = 0;
    for (position, part) in (1..).zip(&parts) {
        let end = start + u64::try_from(part.size).unwrap_or(0);
        if position == number {
            let (count, sum) = (parts.len(), part.sum.clone());
            return Ok((start..end, Some(SelectedPart { count, sum })));
        }
        start = end;
    }
    let (count, number) = (parts.len().max(1).to_string(), number.to_string());
    let error = error::custom_error(
        "InvalidPartNumber",
        http::StatusCode::RANGE_NOT_SATISFIABLE,
        "The requested partnumber is not satisfiable",
    );
    let elements = [
        ("ActualPartCount", &*count),
        ("PartNumberRequested", &*number),
    ];
    Err(error::with(error, elements).into())
}

/// Returns a page of parts in response form. Only parts with checksums are described.
fn page(parts: &[Part], max: Option<i32>, marker: Option<i32>) -> GetObjectAttributesParts {
    let total_parts_count = i32::try_from(parts.len()).ok();
    if parts.iter().any(|part| part.sum.is_none()) {
        return GetObjectAttributesParts {
            total_parts_count,
            ..GetObjectAttributesParts::default()
        };
    }
    let max = max.unwrap_or(PAGE_MAX).clamp(0, PAGE_MAX);
    let marker = marker.unwrap_or_default();
    let mut rest = parts.iter().filter(|part| part.number > marker);
    let page = rest.by_ref().take(usize::try_from(max).unwrap_or(0));
    let page = page.map(|part| {
        let sum = part.sum.as_ref().map(Checksum::from).unwrap_or_default();
        ObjectPart {
            part_number: Some(part.number),
            size: Some(part.size),
            checksum_crc32: sum.checksum_crc32,
            checksum_crc32c: sum.checksum_crc32c,
            checksum_crc64nvme: sum.checksum_crc64nvme,
            checksum_sha1: sum.checksum_sha1,
            checksum_sha256: sum.checksum_sha256,
            ..Default::default()
        }
    });
    let page: Vec<_> = page.collect();
    GetObjectAttributesParts {
        is_truncated: Some(rest.next().is_some()),
        max_parts: Some(max),
        next_part_number_marker: page.last().map_or(Some(0), |part| part.part_number),
        part_number_marker: Some(marker),
        parts: Some(page),
        total_parts_count,
    }
}

pub(super) async fn attributes_of(
    store: &Arc<BucketStore>,
    mut input: GetObjectAttributesInput,
) -> S3Result<GetObjectAttributesOutput> {
    let wanted = input.object_attributes.iter();
    let wanted = wanted.flat_map(|one| one.as_str().split(','));
    let wanted: Vec<String> = wanted.map(|one| one.trim().to_owned()).collect();
    let is_requested = |name: &str| wanted.iter().any(|one| one == name);
    if wanted.is_empty() {
        return Err(s3_error!(
            InvalidRequest,
            "The x-amz-object-attributes header specifying the attributes to be retrieved is either \
                missing or empty"
        ));
    }
    if let Some(unknown) = wanted
        .iter()
        .find(|one| !ATTRIBUTES.contains(&one.as_str()))
    {
        return Err(error::with(
            s3_error!(InvalidArgument, "Invalid attribute name specified."),
            [
                ("ArgumentName", "x-amz-object-attributes"),
                ("ArgumentValue", unknown),
            ],
        ));
    }
    let customer = customer_key!(input)?;
    let request = ObjectRequest {
        bucket: input.bucket,
        key: input.key,
        id: input.version_id,
        condition: ReadCondition::default(),
        selection: ByteSelection::All,
        customer,
    };
    let found = reading::find(store, request, |object| {
        Ok(read(object.tx, object.bucket, object.version)?)
    });
    let found = found.await?;
    let (version, version_id, mut parts) = (found.version, found.version_id, found.detail);
    // As on AWS, the parts of an object with a full-object checksum are only counted.
    if version
        .entry
        .sum
        .as_ref()
        .is_none_or(|sum| !sum.value.contains('-'))
    {
        for part in &mut parts {
            part.sum = None;
        }
    }
    let class = version.entry.attributes.storage_class.clone();
    let class = class.unwrap_or_else(|| StorageClass::STANDARD.to_owned());
    let (size, sum) = (version.entry.size, version.entry.sum.as_ref());
    let sum = sum.filter(|_| is_requested("Checksum")).map(|sum| {
        // `GetObjectAttributes` reports a composite checksum without the suffix that gives the
        // number of parts.
        let value = sum.value.split('-').next().unwrap_or_default().to_owned();
        let (algorithm, whole) = (sum.algorithm.clone(), Checksum::from(sum));
        Checksum {
            checksum_type: whole.checksum_type,
            ..Checksum::from(&ChecksumValue { algorithm, value })
        }
    });
    let has_parts = is_requested("ObjectParts") && !parts.is_empty();
    Ok(GetObjectAttributesOutput {
        checksum: sum,
        e_tag: is_requested("ETag").then(|| version.etag()),
        last_modified: Some(timestamp(version.modified)),
        object_parts: has_parts.then(|| page(&parts, input.max_parts, input.part_number_marker)),
        object_size: i64::try_from(size)
            .ok()
            .filter(|_| is_requested("ObjectSize")),
        storage_class: is_requested("StorageClass").then(|| StorageClass::from(class)),
        version_id,
        ..GetObjectAttributesOutput::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_with_checksums_are_described_in_pages() {
        let part = |number, has_sum: bool| Part {
            number,
            size: 5,
            file: String::new(),
            sum: has_sum.then(|| ChecksumValue {
                algorithm: "SHA256".to_owned(),
                value: "x".to_owned(),
            }),
        };
        let plain = page(&[part(1, false), part(2, false)], None, None);
        assert_eq!((plain.total_parts_count, plain.parts), (Some(2), None));
        let parts = [part(1, true), part(2, true), part(3, true)];
        for (marker, numbers, next, is_truncated) in [
            (0, vec![1, 2], 2, true),
            (2, vec![3], 3, false),
            (10, vec![], 0, false),
        ] {
            let page = page(&parts, Some(2), Some(marker));
            let listed = page.parts.unwrap().into_iter();
            let listed: Vec<_> = listed.filter_map(|part| part.part_number).collect();
            assert_eq!(listed, numbers);
            assert_eq!(page.next_part_number_marker, Some(next));
            assert_eq!(page.is_truncated, Some(is_truncated));
        }
    }
}
