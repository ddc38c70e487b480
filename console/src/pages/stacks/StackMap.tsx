import { SplitIcon } from "lucide-react";
import { useMemo } from "react";
import { useStackGraph } from "@/api/triggers";
import { layOut, NODE_SIZE } from "@/model/layout";
import { resourcePath } from "@/model/resources";
import { nodeId, type MapNode, type StackGraph } from "@/model/stacks";
import { AppLink, describeService } from "@/ui/links";
import { Panel } from "@/ui/Page";
import { EmptyState, Loaded } from "@/ui/states";
import "./StackMap.css";

const LEGEND = { triggers: "Triggers", "dead letters": "Dead letters", uses: "Named in its environment" };

export function StackMap({ nodes }: { nodes: MapNode[] }) {
  const query = useStackGraph(nodes);
  const legend = Object.entries(LEGEND).map(([kind, label]) => (
    <span key={kind} className="row small">
      <svg width={22} height={4} aria-hidden>
        <path className="edge" data-kind={kind} d="M0,2H22" />
      </svg>
      {label}
    </span>
  ));
  return (
    <Panel
      title="What triggers what"
      actions={legend}
      description={query.data?.isPartial && "Some resources could not be read, so connections may be missing."}
    >
      <Loaded query={query}>
        {(graph) =>
          graph.nodes.length ? (
            <Diagram graph={graph} />
          ) : (
            <EmptyState icon={SplitIcon} title="Nothing to draw">
              The stack has no functions, APIs, queues or data.
            </EmptyState>
          )
        }
      </Loaded>
    </Panel>
  );
}

function Diagram({ graph }: { graph: StackGraph }) {
  const { width, height, nodes, edges } = useMemo(() => layOut(graph), [graph]);
  const labels = new Map(graph.nodes.map((node) => [nodeId(node), node.label]));
  const summary = graph.edges
    .map(({ from, to, kind }) => `${labels.get(nodeId(from))} ${kind} ${labels.get(nodeId(to))}.`)
    .join(" ");
  return (
    <div className="stack-map" tabIndex={0} role="group" aria-label="Map">
      <svg viewBox={`0 0 ${width} ${height}`} style={{ maxWidth: width, minWidth: width * 0.75 }}>
        <marker id="arrow" viewBox="0 0 8 8" refX={8} refY={4} markerWidth={5} markerHeight={5} orient="auto">
          <path d="M0,0L8,4L0,8z" fill="context-stroke" />
        </marker>
        <g role="img" aria-label={summary || "No connections"}>
          {edges.map(({ edge, path }, index) => (
            <path key={index} className="edge" data-kind={edge.kind} d={path} markerEnd="url(#arrow)" />
          ))}
        </g>
        {nodes.map(({ node, left, top }) => {
          const { label, Icon } = describeService(node.service);
          return (
            <foreignObject key={nodeId(node)} x={left} y={top} {...NODE_SIZE}>
              <div className="node row" title={node.name}>
                <span className="emblem">
                  <Icon size={18} />
                </span>
                <div className="truncate">
                  <AppLink quiet to={resourcePath(node)}>
                    {node.label}
                  </AppLink>
                  <div className="muted small">{label}</div>
                </div>
              </div>
            </foreignObject>
          );
        })}
      </svg>
    </div>
  );
}
