/** Hearth's look for Cloudscape's components. base.css has the matching colors for our own. */
import { generateThemeStylesheet, type Theme } from "@cloudscape-design/components/theming";

const text = { light: "#1c1917", dark: "#ece9e6" };
const border = { light: "#e7e4e0", dark: "#332e2a" };
const control = { light: "#c9c4be", dark: "#57514b" };
const status = {
  colorBackgroundStatusError: { light: "#fef4f3", dark: "#2a1514" },
  colorBorderStatusError: { light: "#f0b4af", dark: "#73302c" },
  colorBackgroundStatusWarning: { light: "#fffaeb", dark: "#262010" },
  colorBorderStatusWarning: { light: "#e8cd85", dark: "#63511c" },
  colorBackgroundStatusInfo: { light: "#f2f7fe", dark: "#141e2b" },
  colorBorderStatusInfo: { light: "#b7d0f2", dark: "#2c4669" },
  colorBackgroundStatusSuccess: { light: "#f1faf4", dark: "#122219" },
  colorBorderStatusSuccess: { light: "#a9d8b8", dark: "#28573a" },
  colorTextStatusSuccess: { light: "#14763a", dark: "#5fcf8b" },
  colorTextStatusError: { light: "#c81e2b", dark: "#ff8585" },
};

const theme: Theme = {
  referenceTokens: {
    color: {
      primary: {
        50: "#fff7ed",
        100: "#ffedd5",
        200: "#fed7aa",
        300: "#fdba74",
        400: "#fb9a4f",
        500: "#f97316",
        600: "#bd420c",
        700: "#9a3412",
        800: "#7c2d12",
        900: "#63240e",
        950: "#431407",
        1000: "#2e1a0e",
      },
      neutral: {
        50: "#fdfcfb",
        100: "#faf9f7",
        150: "#f7f5f2",
        200: "#f4f2ef",
        250: "#eeebe8",
        300: "#e2dfdb",
        350: "#d0cbc6",
        400: "#b8b2ac",
        450: "#a8a29e",
        500: "#918a84",
        550: "#78716c",
        600: "#6b645e",
        650: "#4a443f",
        700: "#3a3530",
        750: "#2e2a26",
        800: "#25211e",
        850: "#1d1a18",
        900: "#191614",
        950: "#141210",
        1000: "#0c0a09",
      },
    },
  },
  tokens: {
    fontFamilyBase: "var(--sans)",
    fontFamilyHeading: "var(--sans)",
    fontFamilyMonospace: "var(--mono)",
    fontSizeHeadingL: "16px",
    fontSizeTabs: "14px",
    fontSizeKeyValuePairsLabel: "12px",
    fontWeightHeadingXl: "650",
    fontWeightHeadingL: "600",
    fontWeightHeadingS: "600",
    fontWeightHeavy: "600",
    fontWeightButton: "550",
    fontWeightTabs: "550",
    fontWeightFormLabel: "550",
    fontWeightKeyValuePairsLabel: "600",
    fontWeightAlertHeader: "600",
    borderRadiusButton: "8px",
    borderRadiusContainer: "12px",
    borderRadiusAlert: "10px",
    borderWidthButton: "1px",
    borderWidthAlert: "1px",
    borderWidthField: "1px",
    borderWidthDropdown: "1px",
    borderWidthIconNormal: "1.5px",
    spaceButtonHorizontal: "14px",
    colorTextBodyDefault: text,
    colorTextButtonNormalDefault: text,
    colorBorderDividerDefault: border,
    colorBorderButtonNormalDefault: control,
    colorBorderInputDefault: control,
    colorBackgroundButtonPrimaryDefault: { light: "#c8480d", dark: "#fb9a4f" },
    ...status,
  },
  contexts: { alert: { tokens: status } },
};

/** vite.config.ts evaluates this during the build. */
export const stylesheet = generateThemeStylesheet({ theme });
