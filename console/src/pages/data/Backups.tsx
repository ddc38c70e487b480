import type { BackupSummary, PointInTimeRecoveryDescription } from "@aws-sdk/client-dynamodb";
import { ArchiveRestoreIcon } from "lucide-react";
import { useState } from "react";
import { navigate } from "wouter/use-browser-location";
import * as api from "@/api/dynamodb";
import { formatBytes, formatTime, NONE, plural } from "@/model/format";
import { paths } from "@/model/paths";
import { ActionDialog, DialogButton } from "@/ui/actions";
import { DataTable } from "@/ui/DataTable";
import { Facts } from "@/ui/Facts";
import { TextField } from "@/ui/fields";
import { Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import { Status } from "@/ui/Status";

const NAME = /^[\w.-]{3,255}$/;
const NAME_HINT = "3 to 255 letters, digits, dots, hyphens or underscores.";

interface Closable {
  onClose: () => void;
}

/** The name of the table that a restore creates. */
function TargetField({ name, onChange }: { name: string; onChange: (name: string) => void }) {
  return (
    <>
      <TextField label="New table" hint={NAME_HINT} value={name} isInvalid={!NAME.test(name)} onChange={onChange} />
      <p className="muted">The new table has no stream, time to live, tags, policy or point-in-time recovery.</p>
    </>
  );
}

/** Point-in-time recovery of a table, and its backups. */
export function TableBackups({ table }: { table: string }) {
  return (
    <div className="stack">
      <Loaded query={api.useRecovery(table)}>{(recovery) => <Recovery table={table} recovery={recovery} />}</Loaded>
      <Backups table={table} />
    </div>
  );
}

function Recovery({ table, recovery }: { table: string; recovery: PointInTimeRecoveryDescription }) {
  const days = recovery.RecoveryPeriodInDays;
  const actions = (
    <div className="row">
      <DialogButton label={days ? "Change" : "Turn on"}>
        {(close) => <RecoveryDialog table={table} current={days} onClose={close} />}
      </DialogButton>
      <DialogButton label="Restore to a time" disabled={!days}>
        {(close) => <RestoreTimeDialog table={table} onClose={close} />}
      </DialogButton>
    </div>
  );
  return (
    <Panel title="Point-in-time recovery" actions={actions}>
      <Facts
        items={{
          Status: <Status value={recovery.PointInTimeRecoveryStatus} />,
          Period: days && plural(days, "day"),
          "Earliest time": days && formatTime(recovery.EarliestRestorableDateTime),
        }}
      />
    </Panel>
  );
}

function RecoveryDialog({ table, current, onClose }: Closable & { table: string; current?: number }) {
  const [days, setDays] = useState(String(current ?? 35));
  const isValid = /^\d+$/.test(days) && Number(days) <= 35;
  return (
    <ActionDialog
      title="Point-in-time recovery"
      confirm="Save"
      isValid={isValid}
      onClose={onClose}
      onConfirm={() => api.setRecovery(table, Number(days))}
    >
      <TextField
        label="Period in days"
        hint="1 to 35. With 0, recovery is turned off and the table's history is deleted."
        value={days}
        isInvalid={!isValid}
        onChange={setDays}
      />
    </ActionDialog>
  );
}

/** Returns a time as `YYYY-MM-DD HH:MM:SS` in the browser's time zone. */
const localTime = (time: Date) =>
  new Date(time.getTime() - time.getTimezoneOffset() * 60_000).toISOString().slice(0, 19).replace("T", " ");

function RestoreTimeDialog({ table, onClose }: Closable & { table: string }) {
  const [target, setTarget] = useState(`${table}-restored`);
  const [text, setText] = useState(() => localTime(new Date()));
  const time = new Date(text.replace(" ", "T"));
  const isTime = /^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d$/.test(text) && !Number.isNaN(time.getTime());
  return (
    <ActionDialog
      title="Restore to a time"
      confirm="Restore"
      isValid={isTime && NAME.test(target)}
      onClose={onClose}
      onConfirm={() => api.restoreToTime(table, target, time).then(() => navigate(paths.table(target)))}
    >
      <TextField label="Local time" hint="YYYY-MM-DD HH:MM:SS" value={text} isInvalid={!isTime} onChange={setText} />
      <TargetField name={target} onChange={setTarget} />
    </ActionDialog>
  );
}

/** The backups of one table, or of all tables, including deleted ones. */
export function Backups({ table }: { table?: string }) {
  const create = table && (
    <DialogButton label="Create backup">{(close) => <CreateDialog table={table} onClose={close} />}</DialogButton>
  );
  return (
    <DataTable
      title="Backups"
      query={api.useBackups(table)}
      actions={create}
      searchText={(backup) => `${backup.BackupName} ${backup.TableName}`}
      empty={
        <EmptyState icon={ArchiveRestoreIcon} title="No backups yet">
          A deleted table leaves one here if it had point-in-time recovery.
        </EmptyState>
      }
      columns={[
        { header: "Name", sortBy: "BackupName", cell: (backup) => backup.BackupName },
        { header: "Table", sortBy: "TableName", cell: (backup) => backup.TableName },
        { header: "Status", cell: (backup) => <Status value={backup.BackupStatus} /> },
        { header: "Size", cell: (backup) => formatBytes(backup.BackupSizeBytes) },
        { header: "Created", sortBy: "BackupCreationDateTime", cell: (one) => formatTime(one.BackupCreationDateTime) },
        { header: "Expires", cell: (one) => (one.BackupExpiryDateTime ? formatTime(one.BackupExpiryDateTime) : NONE) },
        { header: "Actions", cell: (backup) => <BackupActions backup={backup} /> },
      ]}
    />
  );
}

function BackupActions({ backup }: { backup: BackupSummary }) {
  return (
    <div className="row">
      <DialogButton label="Restore" variant="inline-link" disabled={backup.BackupStatus !== "AVAILABLE"}>
        {(close) => <RestoreBackupDialog backup={backup} onClose={close} />}
      </DialogButton>
      <DialogButton label="Delete" variant="inline-link">
        {(close) => (
          <ActionDialog
            title="Delete backup"
            confirm="Delete"
            onClose={close}
            onConfirm={() => api.deleteBackup(backup.BackupArn)}
          >
            <p>Delete {backup.BackupName}? This cannot be undone.</p>
          </ActionDialog>
        )}
      </DialogButton>
    </div>
  );
}

function CreateDialog({ table, onClose }: Closable & { table: string }) {
  const [name, setName] = useState(() => `${table}-${localTime(new Date()).slice(0, 10)}`);
  return (
    <ActionDialog
      title="Create backup"
      confirm="Create"
      isValid={NAME.test(name)}
      onClose={onClose}
      onConfirm={() => api.createBackup(table, name)}
    >
      <TextField label="Name" hint={NAME_HINT} value={name} isInvalid={!NAME.test(name)} onChange={setName} />
    </ActionDialog>
  );
}

function RestoreBackupDialog({ backup, onClose }: Closable & { backup: BackupSummary }) {
  const [target, setTarget] = useState(`${backup.TableName}${backup.BackupType === "SYSTEM" ? "" : "-restored"}`);
  return (
    <ActionDialog
      title="Restore backup"
      confirm="Restore"
      isValid={NAME.test(target)}
      onClose={onClose}
      onConfirm={() => api.restoreBackup(backup.BackupArn, target).then(() => navigate(paths.table(target)))}
    >
      <TargetField name={target} onChange={setTarget} />
    </ActionDialog>
  );
}
