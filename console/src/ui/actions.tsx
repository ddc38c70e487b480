/** Forms and dialogs that change something. */
import { Alert, Button, Modal, type ButtonProps, type ModalProps } from "@cloudscape-design/components";
import { useMutation } from "@tanstack/react-query";
import { useState, type ReactNode } from "react";
import { classifyError } from "@/model/errors";

interface Action {
  mutate: () => void;
  isPending: boolean;
  error: Error | null;
}

export function ActionError({ error }: { error: Error | null }) {
  if (!error) return null;
  const isLost = classifyError(error) === "unreachable";
  return (
    <div role="alert">
      <Alert type="error">
        {isLost
          ? "The gateway did not respond. Check whether the request took effect before you repeat it."
          : error.message}
      </Alert>
    </div>
  );
}

export const ActionForm = ({ action, children }: { action: Action; children: ReactNode }) => (
  <form
    className="stack"
    onSubmit={(event) => {
      event.preventDefault();
      if (!action.isPending) action.mutate();
    }}
  >
    <ActionError error={action.error} />
    {children}
  </form>
);

interface DialogProps {
  title: string;
  size?: ModalProps.Size;
  onClose: () => void;
  children: ReactNode;
}

export const Dialog = ({ title, size, onClose, buttons, children }: DialogProps & { buttons?: ReactNode }) => (
  <Modal
    visible
    header={title}
    size={size}
    closeAriaLabel="Close"
    onDismiss={onClose}
    footer={
      buttons && (
        <div className="row">
          <span className="grow" />
          {buttons}
        </div>
      )
    }
  >
    <div className="stack">{children}</div>
  </Modal>
);

/** Runs `onConfirm`, and closes if it succeeds. */
export function ActionDialog({
  confirm,
  isValid = true,
  onConfirm,
  children,
  ...dialog
}: DialogProps & { confirm: string; isValid?: boolean; onConfirm: () => Promise<unknown> }) {
  const action = useMutation({ mutationFn: onConfirm, onSuccess: dialog.onClose });
  const buttons = (
    <>
      <Button onClick={dialog.onClose}>Cancel</Button>
      <Button variant="primary" disabled={!isValid} loading={action.isPending} onClick={() => action.mutate()}>
        {confirm}
      </Button>
    </>
  );
  return (
    <Dialog {...dialog} buttons={buttons}>
      {children}
      <ActionError error={action.error} />
    </Dialog>
  );
}

/** A button that opens a dialog. */
export function DialogButton({
  label,
  children,
  ...button
}: Omit<ButtonProps, "children"> & { label: string; children: (close: () => void) => ReactNode }) {
  const [isOpen, setIsOpen] = useState(false);
  return (
    <>
      <Button {...button} onClick={() => setIsOpen(true)}>
        {label}
      </Button>
      {isOpen && children(() => setIsOpen(false))}
    </>
  );
}
