import { Button, FormField, Input, Select, StatusIndicator, type InputProps } from "@cloudscape-design/components";
import { HOUR, RANGES, type TimeRange } from "@/model/ranges";
import { useParam } from "./hooks";

interface FieldProps {
  label: string;
  value: string;
  onChange: (value: string) => void;
}
type ChoiceProps = FieldProps & { options: (string | { value: string; label: string })[] };

export function TextField({
  label,
  value,
  onChange,
  type,
  hint,
  isInvalid,
}: FieldProps & { type?: InputProps.Type; hint?: string; isInvalid?: boolean }) {
  return (
    <FormField stretch label={label} constraintText={!isInvalid && hint} errorText={isInvalid && hint}>
      <Input
        type={type}
        value={value}
        autoComplete={false}
        spellcheck={false}
        onChange={({ detail }) => onChange(detail.value)}
      />
    </FormField>
  );
}

export const SearchBox = ({ label, value, onChange }: FieldProps) => (
  <div className="grow">
    <Input
      type="search"
      ariaLabel={label}
      placeholder={label}
      clearAriaLabel="Clear"
      value={value}
      onChange={({ detail }) => onChange(detail.value)}
    />
  </div>
);

export function Choice({ label, value, onChange, options }: ChoiceProps) {
  const all = options.map((option) => (typeof option === "string" ? { value: option, label: option } : option));
  return (
    <Select
      ariaLabel={label}
      options={all}
      selectedOption={all.find((option) => option.value === value) ?? { value }}
      expandToViewport
      filteringType={all.length > 12 ? "auto" : "none"}
      filteringAriaLabel="Filter"
      filteringClearAriaLabel="Clear"
      virtualScroll={all.length > 200}
      onChange={({ detail }) => onChange(detail.selectedOption.value ?? "")}
    />
  );
}

export const ChoiceField = ({ label, hint, ...props }: ChoiceProps & { hint?: string }) => (
  <FormField stretch label={label} constraintText={hint}>
    <Choice label="" {...props} />
  </FormField>
);

export const LiveButton = ({ isLive, onChange }: { isLive: boolean; onChange: (isLive: boolean) => void }) => (
  <>
    <StatusIndicator type={isLive ? "success" : "stopped"}>{isLive ? "Live" : "Paused"}</StatusIndicator>
    <Button iconName={isLive ? "pause" : "play"} onClick={() => onChange(!isLive)}>
      {isLive ? "Pause" : "Resume"}
    </Button>
  </>
);

export function useRange(): TimeRange {
  const [id] = useParam("range");
  return RANGES.find((range) => range.id === id) ?? HOUR;
}

export function RangeChoice() {
  const [, setId] = useParam("range", HOUR.id);
  return (
    <Choice
      label="Time range"
      value={useRange().id}
      onChange={setId}
      options={RANGES.map(({ id, label }) => ({ value: id, label }))}
    />
  );
}
