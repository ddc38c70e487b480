/** Light or dark: the user's choice, or else the system's. */
import { useSyncExternalStore } from "react";

const MODE_KEY = "hearth.theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");
const listeners = new Set<() => void>();

const isDarkMode = () => (localStorage.getItem(MODE_KEY) ?? (systemDark.matches ? "dark" : "light")) === "dark";

function applyMode(): void {
  document.body.classList.toggle("awsui-dark-mode", isDarkMode());
  document.documentElement.classList.toggle("dark", isDarkMode());
  listeners.forEach((listener) => listener());
}

function subscribe(listener: () => void) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export function installTheme(): void {
  applyMode();
  systemDark.addEventListener("change", applyMode);
}

export function toggleMode(): void {
  localStorage.setItem(MODE_KEY, isDarkMode() ? "light" : "dark");
  applyMode();
}

export const useIsDark = () => useSyncExternalStore(subscribe, isDarkMode);
