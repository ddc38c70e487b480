import { Button, type ButtonProps } from "@cloudscape-design/components";
import {
  ActivityIcon,
  ArchiveIcon,
  BoxIcon,
  ClockIcon,
  DatabaseIcon,
  ExternalLinkIcon,
  GlobeIcon,
  InboxIcon,
  LayersIcon,
  MegaphoneIcon,
  SplitIcon,
  SquareFunctionIcon,
  TerminalIcon,
  WorkflowIcon,
  type LucideIcon,
} from "lucide-react";
import type { ReactNode } from "react";
import { Link } from "wouter";
import { navigate } from "wouter/use-browser-location";
import { isWebUrl } from "@/model/paths";
import { resourcePath, type Resource } from "@/model/resources";

const SERVICES = new Map<string, { label: string; Icon: LucideIcon }>(
  Object.entries({
    invoke: { label: "Direct", Icon: TerminalIcon },
    url: { label: "Function URL", Icon: GlobeIcon },
    apigateway: { label: "API", Icon: GlobeIcon },
    lambda: { label: "Function", Icon: SquareFunctionIcon },
    sqs: { label: "Queue", Icon: InboxIcon },
    sns: { label: "Topic", Icon: MegaphoneIcon },
    s3: { label: "Bucket", Icon: ArchiveIcon },
    events: { label: "Rule", Icon: SplitIcon },
    scheduler: { label: "Schedule", Icon: ClockIcon },
    states: { label: "Workflow", Icon: WorkflowIcon },
    dynamodb: { label: "Table", Icon: DatabaseIcon },
    kinesis: { label: "Stream", Icon: ActivityIcon },
    cloudformation: { label: "Stack", Icon: LayersIcon },
  }),
);

export const describeService = (service: string) => SERVICES.get(service) ?? { label: service, Icon: BoxIcon };

export function ServiceLabel({ service, children }: { service: string; children?: ReactNode }) {
  const { label, Icon } = describeService(service);
  return (
    <span className="row">
      <Icon size={15} className="muted" />
      {children ?? label}
    </span>
  );
}

/** A link within the console, or plain text without a target. */
export const AppLink = ({ to, quiet, children }: { to: string | undefined; quiet?: boolean; children: ReactNode }) =>
  to ? (
    <Link href={to} className={quiet ? "link quiet" : "link"}>
      {children}
    </Link>
  ) : (
    children
  );

export const LinkButton = ({ to, ...props }: ButtonProps & { to: string }) => (
  <Button
    {...props}
    href={to}
    onFollow={(event) => {
      event.preventDefault();
      navigate(to);
    }}
  />
);

export const ResourceLink = ({ resource }: { resource: Resource }) => (
  <ServiceLabel service={resource.service}>
    <AppLink to={resourcePath(resource)}>{resource.name}</AppLink>
  </ServiceLabel>
);

/** Untrusted text, which is a link if it is an HTTP URL. */
export const UrlOrText = ({ text }: { text: string }) =>
  isWebUrl(text) ? (
    <a className="link wrap" href={text} target="_blank" rel="noopener noreferrer">
      {text} <ExternalLinkIcon size={12} />
    </a>
  ) : (
    <span className="wrap">{text}</span>
  );
