import dagre from "@dagrejs/dagre";
import type { Resource } from "./resources";
import { nodeId, type MapEdge, type StackGraph } from "./stacks";

export const NODE_SIZE = { width: 170, height: 56 };

interface Point {
  x: number;
  y: number;
}

/** Returns an SVG path through the points that is horizontal at each of them. */
const curve = (points: Point[]) =>
  points
    .map(({ x, y }, index) => {
      const previous = points[index - 1];
      if (!previous) return `M${x},${y}`;
      const middle = (previous.x + x) / 2;
      return `C${middle},${previous.y} ${middle},${y} ${x},${y}`;
    })
    .join("");

/** Places a graph from left to right. */
export function layOut({ nodes, edges }: StackGraph) {
  const graph = new dagre.graphlib.Graph().setGraph({
    rankdir: "LR",
    ranksep: 48,
    nodesep: 28,
    marginx: 4,
    marginy: 16,
  });
  for (const node of nodes) graph.setNode(nodeId(node), { ...NODE_SIZE });
  // Only an edge with a size counts towards the size of the graph.
  for (const { from, to, kind } of edges)
    graph.setEdge(nodeId(from), nodeId(to), { width: 1, height: 1, labelpos: "c", weight: kind === "uses" ? 1 : 4 });
  dagre.layout(graph);
  const center = (resource: Resource): Point => graph.node(nodeId(resource));
  const route = ({ from, to }: MapEdge) => {
    const [start, end] = [center(from), center(to)];
    const reach = (Math.sign(end.x - start.x) * NODE_SIZE.width) / 2;
    // Every second point of dagre's route is in a column of nodes, which the edge must pass in a straight line.
    const points: Point[] = graph.edge(nodeId(from), nodeId(to)).points;
    const stops = [start, ...points.slice(1, -1).filter((_, index) => index % 2), end];
    return curve(
      stops
        .flatMap(({ x, y }) => [
          { x: x - reach, y },
          { x: x + reach, y },
        ])
        .slice(1, -1),
    );
  };
  const { width = 0, height = 0 } = graph.graph();
  return {
    width,
    height,
    nodes: nodes.map((node) => ({
      node,
      left: center(node).x - NODE_SIZE.width / 2,
      top: center(node).y - NODE_SIZE.height / 2,
    })),
    edges: edges.map((edge) => ({ edge, path: route(edge) })),
  };
}
