/** The filters of the invocation list. Each is a parameter of the URL. */
import { Button } from "@cloudscape-design/components";
import { useSearch } from "wouter/use-browser-location";
import { formatDuration, sentenceCase } from "@/model/format";
import { OUTCOMES, type InvocationQuery } from "@/model/records";
import { Choice, RangeChoice, SearchBox } from "@/ui/fields";
import { useDebounced, useParam } from "@/ui/hooks";

const CHOICES = [
  {
    param: "outcome",
    label: "Outcome",
    options: [
      { value: "", label: "Any outcome" },
      { value: "Failed", label: "All failures" },
      ...OUTCOMES.map((value) => ({ value, label: sentenceCase(value) })),
    ],
  },
  {
    param: "start",
    label: "Start",
    options: [
      { value: "", label: "Cold and warm" },
      { value: "cold", label: "Cold starts" },
      { value: "warm", label: "Warm starts" },
    ],
  },
  {
    param: "min-ms",
    label: "Duration",
    options: [
      { value: "", label: "Any duration" },
      ...[10, 100, 1000, 10_000].map((ms) => ({ value: String(ms), label: `At least ${formatDuration(ms * 1000)}` })),
    ],
  },
];

export function useInvocationFilters(): InvocationQuery {
  const params = new URLSearchParams(useSearch());
  const get = (name: string) => params.get(name) || undefined;
  return {
    Search: useDebounced(get("search")?.slice(0, 256)),
    Outcome: get("outcome"),
    Version: get("version"),
    ColdStart: get("start") ? get("start") === "cold" : undefined,
    MinDurationUs: Math.round(Number(get("min-ms")) * 1000) || undefined,
    EndTimeUs: Number(get("before")) || undefined,
  };
}

function ParamChoice({ param, ...choice }: (typeof CHOICES)[number]) {
  const [value, setValue] = useParam(param);
  return <Choice {...choice} value={value} onChange={setValue} />;
}

export function FilterBar() {
  const [search, setSearch] = useParam("search");
  const [version, setVersion] = useParam("version");
  return (
    <div className="toolbar">
      <SearchBox label="Search request IDs, trace IDs and errors" value={search} onChange={setSearch} />
      {version && (
        <Button iconName="close" iconAlign="right" onClick={() => setVersion("")}>
          Version {version}
        </Button>
      )}
      {CHOICES.map((choice) => (
        <ParamChoice key={choice.param} {...choice} />
      ))}
      <RangeChoice />
    </div>
  );
}
