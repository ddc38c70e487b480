import { Alert, Button } from "@cloudscape-design/components";
import { useMutation, useQuery } from "@tanstack/react-query";
import { FileIcon } from "lucide-react";
import { useEffect, useState } from "react";
import { readObject, type BucketEntry } from "@/api/s3";
import { formatBytes, formatTime } from "@/model/format";
import { ActionError, Dialog } from "@/ui/actions";
import { Facts } from "@/ui/Facts";
import { EmptyState, Loaded } from "@/ui/states";
import { TextBlock } from "@/ui/text";

const MAX_PREVIEW_BYTES = 10 * 2 ** 20;
const MAX_DOWNLOAD_BYTES = 256 * 2 ** 20;
/** A blob URL has the console's origin, so it must never have a type that runs scripts, such as HTML or SVG. */
const IMAGE_TYPES = ["image/png", "image/jpeg", "image/gif", "image/webp"];

async function download(bucket: string, entry: BucketEntry): Promise<void> {
  const { bytes } = await readObject(bucket, entry);
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  link.download = entry.key.split("/").at(-1) || "object";
  link.click();
  URL.revokeObjectURL(link.href);
}

export function ObjectDialog({ bucket, entry, onClose }: { bucket: string; entry: BucketEntry; onClose: () => void }) {
  const query = useQuery({
    queryKey: ["object", bucket, entry],
    queryFn: () => readObject(bucket, entry, MAX_PREVIEW_BYTES),
    staleTime: "static",
    refetchInterval: false,
    gcTime: 0,
  });
  const save = useMutation({ mutationFn: () => download(bucket, entry) });
  const button = (
    <Button
      iconName="download"
      loading={save.isPending}
      disabled={entry.size > MAX_DOWNLOAD_BYTES}
      disabledReason="Use aws s3 cp for an object of this size."
      onClick={() => save.mutate()}
    >
      Download
    </Button>
  );
  return (
    <Dialog title={entry.key} size="large" buttons={button} onClose={onClose}>
      <Facts
        items={{ Size: formatBytes(entry.size), Modified: formatTime(entry.modified), Type: query.data?.contentType }}
      />
      {entry.size > MAX_PREVIEW_BYTES && <Alert>The preview has only the start of the object.</Alert>}
      <Loaded query={query}>{(object) => <Preview {...object} />}</Loaded>
      <ActionError error={save.error} />
    </Dialog>
  );
}

type Content = Awaited<ReturnType<typeof readObject>>;

function Preview({ bytes, contentType }: Content) {
  if (IMAGE_TYPES.includes(contentType)) return <Picture bytes={bytes} contentType={contentType} />;
  if (bytes.includes(0)) return <EmptyState icon={FileIcon} title="Binary data has no preview" />;
  return <TextBlock label="Content" text={new TextDecoder().decode(bytes)} />;
}

function Picture({ bytes, contentType }: Content) {
  const [url, setUrl] = useState<string>();
  useEffect(() => {
    const created = URL.createObjectURL(new Blob([bytes], { type: contentType }));
    setUrl(created);
    return () => URL.revokeObjectURL(created);
  }, [bytes, contentType]);
  return <img src={url} alt="Preview of the object" style={{ maxWidth: "100%", maxHeight: "60vh", margin: "auto" }} />;
}
