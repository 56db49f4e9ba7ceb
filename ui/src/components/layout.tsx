// The frames that pages are made of.

import { Modal } from "@mantine/core";
import { Fragment, useState, type ReactNode } from "react";

type Framed = { title: ReactNode; children: ReactNode };

export function Card({ title, aside, children }: Partial<Framed> & { aside?: ReactNode }) {
  return (
    <section className="card stack">
      {title && (
        <div className="row">
          <h2 className="grow">{title}</h2>
          {aside}
        </div>
      )}
      {children}
    </section>
  );
}

/** Its content is rendered, and so loaded, only while it is open. */
export function Disclosure({
  title,
  children,
  open = false,
  className,
}: Framed & { open?: boolean; className?: string }) {
  const [isOpen, setOpen] = useState(open);
  return (
    <details className={className} open={open} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <span className="row grow">{title}</span>
      </summary>
      {isOpen && <div className="stack">{children}</div>}
    </details>
  );
}

/** In the title of a disclosure: one line of its content, shown while it is closed. */
export const Hint = ({ children }: { children: ReactNode }) => <span className="hint dim">{children}</span>;

export function Dialog({ title, onClose, children, size = 860 }: Framed & { onClose: () => void; size?: number }) {
  // Mantine returns the focus only if a dialog stays mounted.
  const [opener] = useState(() => document.activeElement as HTMLElement | null);
  const close = () => {
    onClose();
    opener?.focus();
  };
  return (
    <Modal.Root opened size={size} onClose={close}>
      <Modal.Overlay />
      <Modal.Content>
        {/* Otherwise it is a second banner of the page. */}
        <Modal.Header role="none">
          <Modal.Title>{title}</Modal.Title>
          <Modal.CloseButton aria-label="Close" />
        </Modal.Header>
        <Modal.Body className="stack">{children}</Modal.Body>
      </Modal.Content>
    </Modal.Root>
  );
}

/** Names with their values. Those without a value are left out. */
export function Properties({ of }: { of: Record<string, ReactNode> }) {
  const rows = Object.entries(of).filter(([, value]) => value || value === 0);
  return (
    <dl className="properties">
      {rows.map(([name, value]) => (
        <Fragment key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </Fragment>
      ))}
    </dl>
  );
}

export function Figures({ of }: { of: Record<string, ReactNode> }) {
  return (
    <dl className="figures">
      {Object.entries(of).map(([name, value]) => (
        <div key={name} className="card">
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
