/** Places the states of a workflow's definition in rows, from top to bottom. */
import { parseJson } from "./json";

export const STATE_SIZE = { width: 190, height: 48 };
const ROW_GAP = 36;
const COLUMN_GAP = 18;
/** The room around a scope. Loops turn in it. */
const PADDING = 22;

/** A whole definition, a branch of a Parallel state, or the processor of a Map state. */
interface Scope {
  StartAt?: string;
  States?: Record<string, State>;
  ProcessorConfig?: { Mode?: string };
}
interface State {
  Type?: string;
  Next?: string;
  Default?: string;
  Choices?: { Next?: string }[];
  Catch?: { Next?: string; ErrorEquals?: string[] }[];
  Branches?: Scope[];
  ItemProcessor?: Scope;
  Iterator?: Scope;
}
interface Transition {
  from: string;
  to: string;
  kind: "next" | "choice" | "catch";
  label?: string;
}
export interface PlacedState {
  name: string;
  state: State;
  left: number;
  top: number;
  width: number;
  height: number;
  /** Their positions are relative to this state. */
  scopes: (Layout & { left: number })[];
}
export interface Layout {
  width: number;
  height: number;
  /** The states run in child executions, which have their own histories. */
  isDistributed: boolean;
  states: PlacedState[];
  edges: (Transition & { path: string })[];
}

/** A place in a row: a state, or a lane without width in which edges pass the row. */
interface Slot {
  row: number;
  x: number;
  width: number;
  /** The slots that this one wants to be below. */
  above: Slot[];
}

function transitions(from: string, { Next, Default, Choices = [], Catch = [] }: State): Transition[] {
  const all = [
    { to: Next, kind: "next" },
    ...Choices.map(({ Next: to }, index) => ({ to, kind: "choice", label: `Rule ${index + 1}` })),
    { to: Default, kind: "choice", label: "Default" },
    ...Catch.map(({ Next: to, ErrorEquals }) => ({ to, kind: "catch", label: `Catch ${ErrorEquals?.join(", ")}` })),
  ];
  return all.filter(({ to }) => to !== undefined).map((one) => ({ from, ...one }) as Transition);
}

/** Returns the row of each state. Only an edge that closes a loop does not point downwards. */
function assignRows(names: string[], edges: Transition[]): Map<string, number> {
  const outgoing = Map.groupBy(edges, (edge) => edge.from);
  const targets = (name: string) => outgoing.get(name)?.map((edge) => edge.to) ?? [];
  const seen = new Set<string>();
  const finished: string[] = [];
  const search = (name: string) => {
    if (seen.has(name)) return;
    seen.add(name);
    targets(name).reverse().forEach(search);
    finished.push(name);
  };
  names.forEach(search);
  const rows = new Map<string, number>();
  const earliest = new Map<string, number>();
  for (const name of finished.reverse()) {
    const row = earliest.get(name) ?? 0;
    rows.set(name, row);
    for (const to of targets(name)) earliest.set(to, Math.max(earliest.get(to) ?? 0, row + 1));
  }
  return rows;
}

/** Moves each slot as near to those above it as its neighbors allow. Lanes give way to states. */
function placeRow(slots: Slot[]): void {
  for (const slot of slots) {
    const states = slot.above.filter((one) => one.width);
    const guides = states.length ? states : slot.above;
    slot.x += guides.reduce((sum, one) => sum + one.x / guides.length, 0);
  }
  // With these offsets removed, the positions must not decrease. Neighbors that would are averaged.
  const blocks: { x: number; weight: number; members: { slot: Slot; offset: number }[] }[] = [];
  let end = 0;
  for (const slot of slots.toSorted((a, b) => a.x - b.x)) {
    const offset = end + slot.width / 2;
    end += slot.width + COLUMN_GAP;
    const block = { x: slot.x - offset, weight: slot.width ? 1e4 : 1, members: [{ slot, offset }] };
    for (let last = blocks.at(-1); last && last.x > block.x; blocks.pop(), last = blocks.at(-1)) {
      block.x = (block.x * block.weight + last.x * last.weight) / (block.weight + last.weight);
      block.weight += last.weight;
      block.members.push(...last.members);
    }
    blocks.push(block);
  }
  for (const { x, members } of blocks) for (const { slot, offset } of members) slot.x = Math.round(x + offset);
}

function measure(name: string, state: State): PlacedState {
  const processor = state.ItemProcessor ?? state.Iterator;
  const layouts = (state.Branches ?? (processor ? [processor] : [])).map(layOutScope);
  let width = 0;
  const scopes = layouts.map((layout) => ({ ...layout, left: (width += layout.width) - layout.width }));
  const height = STATE_SIZE.height + Math.max(0, ...scopes.map((scope) => scope.height));
  return { name, state, scopes, left: 0, top: 0, width: Math.max(width, STATE_SIZE.width), height };
}

/** Returns the lanes of an edge from the top down. Edges with the same target and direction share them. */
function reserveLanes(edge: Transition, from: Slot, to: Slot, lanes: Map<string, Slot>): Slot[] {
  const isLoop = to.row <= from.row;
  const [first, last] = isLoop ? [to.row, from.row] : [from.row + 1, to.row - 1];
  const route: Slot[] = [];
  for (let row = first; row <= last; row++) {
    const key = `${row} ${isLoop} ${edge.to}`;
    const previous = route.at(-1);
    // A loop starts to the left of its target, and another edge to the right of its source.
    const start = isLoop ? { x: -1, above: to.above } : { x: 1, above: [from] };
    const lane = lanes.get(key) ?? { row, width: 0, ...start };
    if (previous) Object.assign(lane, { x: 0, above: [previous] });
    lanes.set(key, lane);
    route.push(lane);
  }
  // The source of a loop goes before its siblings, next to the lane.
  if (isLoop) from.x = -0.5;
  else to.above.push(route.at(-1) ?? from);
  return route;
}

/** Returns an SVG path. It leaves a state at the bottom, enters one at the top, and curves only between rows. */
function draw(from: Slot, lanes: Slot[], to: Slot, startY: number, rowTop: (row: number) => number): string {
  const rowBottom = (row: number) => rowTop(row + 1) - ROW_GAP;
  const isLoop = to.row <= from.row;
  let path = `M${from.x},${startY}`;
  let previous = from;
  for (const slot of [...(isLoop ? lanes.toReversed() : lanes), to]) {
    if (slot.x === previous.x && slot !== to) continue;
    const [leavesDown, entersDown] = [!isLoop || previous === from, !isLoop || slot === to];
    const end = entersDown ? rowTop(slot.row) : rowBottom(slot.row);
    const start = leavesDown === entersDown ? end + (entersDown ? -ROW_GAP : ROW_GAP) : end;
    const pull = (isDown: boolean) => (isDown ? 24 : -24);
    path += `V${start}C${previous.x},${start + pull(leavesDown)} ${slot.x},${end - pull(entersDown)} ${slot.x},${end}`;
    previous = slot;
  }
  return path;
}

function layOutScope({ StartAt = "", States = {}, ProcessorConfig }: Scope): Layout {
  const placed = new Map(Object.entries(States).map(([name, state]) => [name, measure(name, state)]));
  const all = [...placed.values()].flatMap(({ name, state }) => transitions(name, state));
  const edges = all.filter(({ to }) => placed.has(to));
  const names = [StartAt, ...placed.keys()].filter((name) => placed.has(name));
  const slots = new Map<string, Slot & { box: PlacedState }>();
  for (const [name, row] of assignRows(names, edges)) {
    const box = placed.get(name)!;
    slots.set(name, { row, x: 0, width: box.width, above: [], box });
  }
  const lanes = new Map<string, Slot>();
  const routes = edges.map((edge) => {
    const [from, to] = [slots.get(edge.from)!, slots.get(edge.to)!];
    return { edge, from, to, through: reserveLanes(edge, from, to, lanes) };
  });
  const every: (Slot & { box?: PlacedState })[] = [...slots.values(), ...lanes.values()];
  const tops = [PADDING];
  const rowTop = (row: number) => tops[row] ?? 0;
  for (const [row, members] of [...Map.groupBy(every, (slot) => slot.row)].sort(([a], [b]) => a - b)) {
    placeRow(members);
    tops.push(rowTop(row) + Math.max(...members.map((slot) => slot.box?.height ?? 0)) + ROW_GAP);
  }
  const left = every.reduce((least, { x, width }) => Math.min(least, x - width / 2), 0) - COLUMN_GAP;
  for (const slot of every) slot.x -= left;
  return {
    width: every.reduce((most, { x, width }) => Math.max(most, x + width / 2), 0) + COLUMN_GAP,
    height: rowTop(tops.length - 1) - ROW_GAP + PADDING,
    isDistributed: ProcessorConfig?.Mode === "DISTRIBUTED",
    states: [...slots.values()].map(({ box, x, row }) => ({ ...box, left: x - box.width / 2, top: rowTop(row) })),
    edges: routes.map(({ edge, from, to, through }) => ({
      ...edge,
      path: draw(from, through, to, rowTop(from.row) + from.box.height, rowTop),
    })),
  };
}

/** Expects a definition that the server has validated. */
export const layOutWorkflow = (definition: string) => layOutScope(parseJson(definition) ?? {});

/** Returns the scope that has a state. The child of a map run has the whole definition, but runs only its processor. */
export function scopeWith(layout: Layout, name: string): Layout | undefined {
  if (layout.states.some((one) => one.name === name)) return layout;
  return layout.states.flatMap((one) => one.scopes.flatMap((scope) => scopeWith(scope, name) ?? []))[0];
}
