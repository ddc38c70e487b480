import { Component, type ReactNode } from "react";
import { ErrorState } from "@/ui/states";

/** Keeps the navigation usable when a page throws. */
export class PageBoundary extends Component<{ children: ReactNode }, { error?: Error }> {
  override state: { error?: Error } = {};

  static getDerivedStateFromError = (error: Error) => ({ error });

  override render() {
    return this.state.error ? (
      <ErrorState error={this.state.error} onRetry={() => location.reload()} />
    ) : (
      this.props.children
    );
  }
}
