import { Suspense } from "react";
import { lazyComponent } from "./lazyComponent";
import { Loading } from "./states";

export interface EditorProps {
  label: string;
  /** Its extension selects the language. */
  fileName: string;
  value: string;
  height: number | "auto";
  onChange: (value: string) => void;
}

const CodeMirror = lazyComponent(() => import("./CodeMirror"));

export const Editor = (props: EditorProps) => (
  <Suspense
    fallback={
      <div style={{ height: props.height }}>
        <Loading />
      </div>
    }
  >
    <CodeMirror {...props} />
  </Suspense>
);
