import { GetObjectCommand, ListBucketsCommand, ListObjectsV2Command, S3Client } from "@aws-sdk/client-s3";
import { useQuery } from "@tanstack/react-query";
import { useList } from "./queries";
import { lazyClient } from "./sdk";

const s3 = lazyClient(
  (options) => new S3Client({ ...options, forcePathStyle: true, responseChecksumValidation: "WHEN_REQUIRED" }),
);

export interface BucketEntry {
  key: string;
  isFolder: boolean;
  size: number;
  modified?: Date;
}

export const useBuckets = () =>
  useList(["buckets"], async (ContinuationToken) => {
    const page = await s3().send(new ListBucketsCommand({ ContinuationToken }));
    return { items: page.Buckets, next: page.ContinuationToken };
  });

export const useObjects = (Bucket: string, Prefix: string, ContinuationToken: string | undefined) =>
  useQuery({
    queryKey: ["objects", Bucket, Prefix, ContinuationToken],
    queryFn: async () => {
      const page = await s3().send(
        new ListObjectsV2Command({ Bucket, Prefix, Delimiter: "/", MaxKeys: 50, ContinuationToken }),
      );
      const entries: BucketEntry[] = [
        ...(page.CommonPrefixes ?? []).map(({ Prefix = "" }) => ({ key: Prefix, isFolder: true, size: 0 })),
        ...(page.Contents ?? []).map(({ Key = "", Size = 0, LastModified }) => ({
          key: Key,
          isFolder: false,
          size: Size,
          modified: LastModified,
        })),
      ];
      return { entries, next: page.NextContinuationToken };
    },
  });

export async function readObject(Bucket: string, { key, size }: BucketEntry, maxBytes = size) {
  const { Body, ContentType = "" } = await s3().send(
    new GetObjectCommand({ Bucket, Key: key, Range: size > maxBytes ? `bytes=0-${maxBytes - 1}` : undefined }),
  );
  return { bytes: new Uint8Array((await Body?.transformToByteArray()) ?? []), contentType: ContentType };
}
