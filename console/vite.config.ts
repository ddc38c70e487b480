import { defineConfig, runnerImport, type Plugin } from "vite";

const THEME_MODULE = "virtual:theme.css";

/** Generates Cloudscape's theme during the build. In the browser, that would delay every page load. */
const theme: Plugin = {
  name: "theme",
  resolveId: (id) => (id === THEME_MODULE ? id : undefined),
  async load(id) {
    if (id !== THEME_MODULE) return;
    const environments = { inline: { resolve: { noExternal: [/cloudscape|material/] } } };
    const { module } = await runnerImport<{ stylesheet: string }>("./src/theme/tokens.ts", { environments });
    return module.stylesheet;
  },
};

export default defineConfig({
  base: "/_console/",
  plugins: [theme],
  resolve: { tsconfigPaths: true },
  build: {
    license: { fileName: "assets/third-party-licenses.txt" },
    // Libraries mark modules with "use client", which matters only to servers.
    rolldownOptions: { onwarn: (warning, warn) => warning.code === "MODULE_LEVEL_DIRECTIVE" || warn(warning) },
    assetsInlineLimit: 0,
    reportCompressedSize: false,
    // tests/e2e/console limits the size of the first page.
    chunkSizeWarningLimit: Infinity,
  },
});
