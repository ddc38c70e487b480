import { LayersIcon, SquareFunctionIcon, TerminalIcon, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { config } from "@/api/config";
import { paths } from "@/model/paths";
import { LinkButton } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { TextBlock } from "@/ui/text";

export const FirstSteps = () => (
  <Panel title="Welcome to Hearth" description="This account has no functions yet. Choose a way to start.">
    <ul className="rows">
      <Step icon={SquareFunctionIcon} title="Write a function here" text="Edit, deploy and test it in the browser.">
        <LinkButton to={paths.createFunction}>Create your first function</LinkButton>
      </Step>
      <Step
        icon={TerminalIcon}
        title="Connect your tools"
        text="The AWS CLI, the SDKs, CDK and Terraform need this endpoint and a key. hearth up prints the first key, and hearth exec sets both."
      >
        <TextBlock label="Endpoint" text={`export AWS_ENDPOINT_URL=${config().ApiUrl}`} />
      </Step>
      <Step
        icon={LayersIcon}
        title="Deploy an application"
        text="Run this in a SAM project, such as examples/photo-album."
      >
        <TextBlock label="Command" text="hearth exec -- sam deploy --guided" />
      </Step>
    </ul>
  </Panel>
);

const Step = ({
  icon: Icon,
  title,
  text,
  children,
}: {
  icon: LucideIcon;
  title: string;
  text: string;
  children: ReactNode;
}) => (
  <li>
    <span className="emblem">
      <Icon size={20} />
    </span>
    <div className="grow">
      <strong>{title}</strong>
      <div className="muted">{text}</div>
    </div>
    <div className="grow">{children}</div>
  </li>
);
