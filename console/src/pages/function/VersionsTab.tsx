import type { AliasConfiguration } from "@aws-sdk/client-lambda";
import { SplitIcon } from "lucide-react";
import { useState } from "react";
import { publishVersion, saveAlias, useAliases, useVersions } from "@/api/lambda";
import { mapData } from "@/api/queries";
import { formatPercent, formatTime, NONE } from "@/model/format";
import { paths } from "@/model/paths";
import { ActionDialog, DialogButton } from "@/ui/actions";
import { DataTable } from "@/ui/DataTable";
import { Meter } from "@/ui/Facts";
import { ChoiceField, TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { AppLink } from "@/ui/links";
import { EmptyState } from "@/ui/states";

function secondVersion(alias?: AliasConfiguration) {
  const [version = "", weight = 0] = Object.entries(alias?.RoutingConfig?.AdditionalVersionWeights ?? {})[0] ?? [];
  return { version, weight };
}

export const VersionsTab = ({ name }: { name: string }) => (
  <div className="stack">
    <DataTable
      title="Aliases"
      query={useAliases(name)}
      rowKey={(alias) => alias.Name ?? ""}
      actions={
        <DialogButton label="Create alias">{(close) => <AliasDialog name={name} onClose={close} />}</DialogButton>
      }
      empty={
        <EmptyState icon={SplitIcon} title="No aliases">
          An alias names a version, and can send a share of its traffic to a second one.
        </EmptyState>
      }
      columns={[
        { header: "Name", cell: (alias) => alias.Name },
        { header: "Traffic", cell: (alias) => <Weights alias={alias} /> },
        {
          header: "Actions",
          cell: (alias) => (
            <DialogButton label="Shift traffic">
              {(close) => <AliasDialog name={name} alias={alias} onClose={close} />}
            </DialogButton>
          ),
        },
      ]}
    />
    <DataTable
      title="Versions"
      query={mapData(useVersions(name), (versions) => versions.toReversed())}
      empty={null}
      actions={
        <DialogButton label="Publish version">{(close) => <PublishDialog name={name} onClose={close} />}</DialogButton>
      }
      columns={[
        { header: "Version", cell: (one) => one.Version },
        { header: "Description", cell: (one) => <span className="truncate">{one.Description || NONE}</span> },
        { header: "Code hash", cell: (one) => <code>{one.CodeSha256?.slice(0, 12)}</code> },
        { header: "Modified", cell: (one) => formatTime(one.LastModified) },
        {
          header: "Activity",
          cell: (one) => (
            <AppLink to={paths.invocations({ function: name, version: one.Version })}>Invocations</AppLink>
          ),
        },
      ]}
    />
  </div>
);

function Weights({ alias }: { alias: AliasConfiguration }) {
  const { version, weight } = secondVersion(alias);
  return (
    <Meter fraction={1 - weight}>
      {formatPercent(1 - weight)} to version {alias.FunctionVersion}
      {version && `, ${formatPercent(weight)} to version ${version}`}
    </Meter>
  );
}

function PublishDialog({ name, onClose }: { name: string; onClose: () => void }) {
  const [description, setDescription] = useState("");
  return (
    <ActionDialog
      title="Publish version"
      confirm="Publish"
      onConfirm={() => publishVersion(name, description)}
      onClose={onClose}
    >
      <TextField
        label="Description"
        hint="A version is a fixed copy of the current code and configuration."
        value={description}
        onChange={setDescription}
      />
    </ActionDialog>
  );
}

function AliasDialog({ name, alias, onClose }: { name: string; alias?: AliasConfiguration; onClose: () => void }) {
  const versions = useVersions(name).data?.map((one) => one.Version ?? "") ?? [];
  const [RevisionId] = useState(alias?.RevisionId);
  const { version, weight } = secondVersion(alias);
  const [{ Name, first, second, percent }, field] = useFields({
    Name: alias?.Name ?? "",
    first: alias?.FunctionVersion ?? versions.at(-1) ?? "$LATEST",
    second: version,
    percent: version ? String(Number((weight * 100).toFixed(4))) : "10",
  });
  const share = Number.parseFloat(percent) / 100;
  const isShareValid = !second || (share >= 0 && share <= 1);
  const save = () =>
    saveAlias({
      FunctionName: name,
      Name,
      RevisionId,
      FunctionVersion: first,
      RoutingConfig: { AdditionalVersionWeights: second && second !== first ? { [second]: share } : {} },
    });
  return (
    <ActionDialog
      title={alias ? `Shift the traffic of ${Name}` : "Create alias"}
      confirm="Save"
      isValid={Name !== "" && isShareValid}
      onConfirm={save}
      onClose={onClose}
    >
      {!alias && <TextField label="Name" {...field("Name")} />}
      <ChoiceField label="Main version" options={versions} {...field("first")} />
      <ChoiceField
        label="Second version"
        options={[{ value: "", label: "None" }, ...versions.filter((one) => one !== first && one !== "$LATEST")]}
        {...field("second")}
      />
      {second && (
        <TextField
          label="Its share (%)"
          type="number"
          hint="From 0 to 100."
          isInvalid={!isShareValid}
          {...field("percent")}
        />
      )}
    </ActionDialog>
  );
}
