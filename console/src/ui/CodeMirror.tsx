import { javascript } from "@codemirror/lang-javascript";
import { json } from "@codemirror/lang-json";
import { python } from "@codemirror/lang-python";
import { HighlightStyle, indentUnit, syntaxHighlighting } from "@codemirror/language";
import { EditorState, type Extension } from "@codemirror/state";
import { EditorView } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { basicSetup } from "codemirror";
import { useEffect, useEffectEvent, useRef } from "react";
import type { EditorProps } from "./Editor";

const colors = HighlightStyle.define([
  { tag: [tags.keyword, tags.number, tags.bool, tags.null], color: "var(--accent)" },
  { tag: [tags.string, tags.regexp], color: "var(--good)" },
  { tag: [tags.propertyName, tags.function(tags.variableName), tags.className], color: "var(--info)" },
  { tag: tags.comment, color: "var(--muted)" },
]);

const theme = EditorView.theme({
  "&": {
    height: "100%",
    overflow: "hidden",
    border: "1px solid var(--border)",
    borderRadius: "8px",
    background: "var(--sunken)",
  },
  "&.cm-focused": { outline: "2px solid var(--accent)" },
  ".cm-scroller": { font: "13px/21px var(--mono)", fontVariantLigatures: "none" },
  ".cm-gutters, .cm-tooltip, .cm-panels": {
    background: "var(--surface)",
    color: "var(--muted)",
    borderColor: "var(--border)",
  },
  ".cm-activeLine, .cm-activeLineGutter": { background: "#8888880f" },
  ".cm-cursor": { borderColor: "var(--text)" },
  ".cm-selectionBackground": { background: "#f9731640 !important" },
});

function language(fileName: string): Extension {
  if (fileName.endsWith(".py")) return [python(), indentUnit.of("    ")];
  if (fileName.endsWith(".json")) return json();
  return /\.[cm]?[jt]s$/.test(fileName) ? javascript({ typescript: fileName.endsWith("ts") }) : [];
}

export default function CodeMirror({ label, fileName, value, height, onChange }: EditorProps) {
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(null);
  const notify = useEffectEvent((text: string) =>
    onChange(value.includes("\r\n") ? text.replaceAll("\n", "\r\n") : text),
  );
  const createState = useEffectEvent(() =>
    EditorState.create({
      doc: value,
      extensions: [
        basicSetup,
        theme,
        syntaxHighlighting(colors),
        language(fileName),
        EditorView.contentAttributes.of({ "aria-label": label, tabindex: "0" }),
        EditorView.updateListener.of((update) => update.docChanged && notify(update.state.doc.toString())),
      ],
    }),
  );
  useEffect(() => {
    const editor = (view.current = new EditorView({ parent: parent.current!, state: createState() }));
    return () => editor.destroy();
  }, [fileName]);
  useEffect(() => {
    // While the user types, the editor can be ahead of `value`.
    const editor = view.current;
    if (editor && !editor.hasFocus && !editor.state.doc.eq(editor.state.toText(value))) editor.setState(createState());
  }, [value]);
  return <div ref={parent} style={{ height }} />;
}
