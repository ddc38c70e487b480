import { Button, StatusIndicator } from "@cloudscape-design/components";
import { keepPreviousData, useMutation, useQuery } from "@tanstack/react-query";
import { BoxIcon, FileIcon } from "lucide-react";
import { useMemo, useState } from "react";
import { deployCode, downloadCode, type CodePackage, type LambdaFunction } from "@/api/lambda";
import { queryClient } from "@/api/queries";
import { formatBytes, plural } from "@/model/format";
import { readText } from "@/model/zip";
import { ActionDialog, ActionError, DialogButton } from "@/ui/actions";
import { Editor } from "@/ui/Editor";
import { SearchBox, TextField } from "@/ui/fields";
import { Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import { useDraft } from "./useDraft";
import "./CodeTab.css";

const MAX_PACKAGE_BYTES = 20 * 2 ** 20;
const MAX_LISTED_FILES = 200;

export function CodeTab({ fn }: { fn: LambdaFunction }) {
  const isEditable = fn.PackageType !== "Image" && (fn.CodeSize ?? 0) <= MAX_PACKAGE_BYTES;
  const query = useQuery({
    queryKey: ["code", fn.FunctionName, fn.CodeSha256],
    queryFn: () => downloadCode(fn.FunctionName),
    enabled: isEditable,
    staleTime: "static",
    refetchInterval: false,
    gcTime: 0,
    placeholderData: keepPreviousData,
  });
  if (!isEditable)
    return (
      <EmptyState icon={BoxIcon} title="This code cannot be edited here">
        The editor opens ZIP packages of up to {formatBytes(MAX_PACKAGE_BYTES)}.
      </EmptyState>
    );
  return <Loaded query={query}>{(deployed) => <Workspace fn={fn} deployed={deployed} />}</Loaded>;
}

function Workspace({ fn, deployed }: { fn: LambdaFunction; deployed: CodePackage }) {
  const { draft, edit, discard, rebase } = useDraft(fn.FunctionName);
  const { base, edits } = draft ?? { base: deployed, edits: new Map<string, string>() };
  const files = [...new Set([...base.entries.map((entry) => entry.name), ...edits.keys()])].filter(
    (name) => !name.endsWith("/"),
  );
  const [file, setFile] = useState(() => handlerFile(files, fn.Handler));
  const entry = base.entries.find(({ name }) => name === file);
  const stored = useMemo(() => entry && readText(entry), [entry]);
  const text = edits.get(file) ?? stored;
  const deploy = useMutation({
    mutationFn: async () => {
      const next = await deployCode(fn.FunctionName, base, edits);
      queryClient.setQueriesData({ queryKey: ["code", fn.FunctionName] }, next);
      rebase({ base: next, edits });
    },
  });
  const actions = (
    <>
      <span role="status">
        {draft ? (
          <StatusIndicator type="pending">{plural(edits.size, "changed file")}</StatusIndicator>
        ) : (
          deploy.isSuccess && <StatusIndicator>Deployed</StatusIndicator>
        )}
      </span>
      <DialogButton label="New file">
        {(close) => (
          <NewFileDialog
            files={files}
            onClose={close}
            onAdd={(name) => {
              edit(base, name, "");
              setFile(name);
            }}
          />
        )}
      </DialogButton>
      <Button
        disabled={!draft}
        onClick={() => {
          discard();
          deploy.reset();
        }}
      >
        Discard
      </Button>
      <Button variant="primary" disabled={!draft} loading={deploy.isPending} onClick={() => deploy.mutate()}>
        Deploy
      </Button>
    </>
  );
  return (
    <Panel title="Source" description={`Handler ${fn.Handler} · ${formatBytes(fn.CodeSize)}`} actions={actions}>
      <div className="stack">
        <ActionError error={deploy.error} />
        <div className="workspace">
          <FileChooser files={files} current={file} edits={edits} onSelect={setFile} />
          {text === undefined ? (
            <EmptyState icon={FileIcon} title="Choose a text file">
              Binary files, links and files over 1 MB are deployed unchanged.
            </EmptyState>
          ) : (
            <Editor
              label="Source code"
              fileName={file}
              height={520}
              value={text}
              onChange={(value) => edit(base, file, value)}
            />
          )}
        </div>
      </div>
    </Panel>
  );
}

function handlerFile(files: string[], handler = ""): string {
  const stem = handler.split(".").slice(0, -1).join("/");
  return files.find((name) => name.replace(/\.\w+$/, "") === stem) ?? files[0] ?? "";
}

function FileChooser({
  files,
  current,
  edits,
  onSelect,
}: {
  files: string[];
  current: string;
  edits: ReadonlyMap<string, string>;
  onSelect: (file: string) => void;
}) {
  const [filter, setFilter] = useState("");
  const matching = files
    .filter((name) => name.includes(filter))
    .sort()
    .sort((a, b) => Number(a.includes("/")) - Number(b.includes("/")));
  return (
    <div className="stack tight">
      <SearchBox label="Filter files" value={filter} onChange={setFilter} />
      <div className="files" role="group" aria-label="Files">
        {matching.slice(0, MAX_LISTED_FILES).map((name) => (
          <button
            key={name}
            className="row"
            title={name}
            aria-current={name === current}
            onClick={() => onSelect(name)}
          >
            <FileIcon size={14} />
            <span className="truncate">{name}</span>
            {edits.has(name) && <span className="tag">Edited</span>}
          </button>
        ))}
        {matching.length > MAX_LISTED_FILES && <span className="muted small">Filter to find the other files.</span>}
      </div>
    </div>
  );
}

function NewFileDialog({
  files,
  onAdd,
  onClose,
}: {
  files: string[];
  onAdd: (name: string) => void;
  onClose: () => void;
}) {
  const [name, setName] = useState("");
  const isValid = !files.includes(name) && name.split("/").every((part) => /^\.?\w[\w.-]*$/.test(part));
  return (
    <ActionDialog
      title="New file"
      confirm="Add"
      isValid={isValid}
      onConfirm={async () => onAdd(name)}
      onClose={onClose}
    >
      <TextField label="Path" hint="A new relative path, such as lib/prices.py." value={name} onChange={setName} />
    </ActionDialog>
  );
}
