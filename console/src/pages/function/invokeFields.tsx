import { FormField } from "@cloudscape-design/components";
import { useAliases, useVersions } from "@/api/lambda";
import { isJson } from "@/model/json";
import { Editor } from "@/ui/Editor";
import { ChoiceField } from "@/ui/fields";

interface Props {
  value: string;
  onChange: (value: string) => void;
}

export function QualifierField({ name, ...field }: Props & { name: string }) {
  const aliases = useAliases(name).data?.map((alias) => alias.Name ?? "") ?? [];
  const versions = useVersions(name).data?.map((one) => one.Version ?? "") ?? [];
  return (
    <ChoiceField
      label="Version or alias"
      options={[...new Set(["$LATEST", ...aliases, ...versions.reverse()])]}
      {...field}
    />
  );
}

export const EventField = (field: Props) => (
  <FormField stretch label="Event" errorText={!isJson(field.value) && "The event must be valid JSON."}>
    <Editor label="Event JSON" fileName="event.json" height={280} {...field} />
  </FormField>
);
