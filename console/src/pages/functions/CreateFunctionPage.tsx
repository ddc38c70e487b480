import { Button } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { navigate } from "wouter/use-browser-location";
import { createExecutionRole, useExecutionRoles } from "@/api/iam";
import { createFunction } from "@/api/lambda";
import { PAYLOAD_MODES, PAYLOAD_TAG } from "@/model/invocations";
import { paths } from "@/model/paths";
import { STARTERS, type StarterRuntime } from "@/model/templates";
import { writeZip } from "@/model/zip";
import { ActionForm } from "@/ui/actions";
import { ChoiceField, TextField } from "@/ui/fields";
import { useFields } from "@/ui/hooks";
import { Page, Panel } from "@/ui/Page";
import { TextBlock } from "@/ui/text";

export default function CreateFunctionPage() {
  const [{ name, runtime, role, payloads }, field] = useFields({
    name: "",
    runtime: "python3.11",
    role: "",
    payloads: "",
  });
  const roles = useExecutionRoles().data?.map(({ Arn = "", RoleName = "" }) => ({ value: Arn, label: RoleName })) ?? [];
  const isValid = /^[\w-]{1,64}$/.test(name);
  const Runtime = runtime as StarterRuntime;
  const { file, code } = STARTERS[Runtime];
  const create = useMutation({
    mutationFn: async () => {
      const Role = role || (await createExecutionRole(name));
      // If the next step fails, another attempt reuses the role.
      field("role").onChange(Role);
      await createFunction({
        FunctionName: name,
        Runtime,
        Role,
        Handler: "app.handler",
        MemorySize: 256,
        Timeout: 10,
        Code: { ZipFile: writeZip([], new Map([[file, code]])) },
        Tags: payloads ? { [PAYLOAD_TAG]: payloads } : undefined,
      });
    },
    onSuccess: () => navigate(paths.function(name, "code")),
  });
  return (
    <Page title="Create function" parent={{ label: "Functions", href: paths.functions }}>
      <div className="columns">
        <Panel title="Settings">
          <ActionForm action={create}>
            <TextField
              label="Name"
              hint="Up to 64 letters, digits, hyphens and underscores."
              isInvalid={name !== "" && !isValid}
              {...field("name")}
            />
            <ChoiceField
              label="Runtime"
              hint="The first use of a runtime may take a while, if workers have to install it."
              options={Object.keys(STARTERS)}
              {...field("runtime")}
            />
            <ChoiceField
              label="Execution role"
              options={[{ value: "", label: "A new role that may only write logs" }, ...roles]}
              {...field("role")}
            />
            <ChoiceField
              label="Record events and responses"
              hint="A recorded event can be run again with one click."
              options={PAYLOAD_MODES}
              {...field("payloads")}
            />
            <div>
              <Button variant="primary" disabled={!isValid} loading={create.isPending}>
                Create function
              </Button>
            </div>
          </ActionForm>
        </Panel>
        <Panel title={file} description="The function starts with this code. You can edit it in the next step.">
          <TextBlock label="Code" text={code} />
        </Panel>
      </div>
    </Page>
  );
}
