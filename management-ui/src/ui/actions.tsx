// Doing things: dialogs, forms that keep their content when the broker refuses, and what cannot be undone.

import { signal } from '@preact/signals';
import type { ComponentChildren } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { type Action, ApiError, asCurl, ctl, InDoubt, run } from '../lib/api';
import { count, visible } from '../lib/format';
import { refresh } from '../lib/live';
import { Copy, Failed, TextField } from './parts';

/** From so many messages on, a name has to be typed before they go. */
export const TYPED_FROM = 1_000;

// Notices ------------------------------------------------------------------------------------------------------------

const notice = signal<{ text: string; isFailure: boolean } | undefined>(undefined);
let noticeTimer: ReturnType<typeof setTimeout> | undefined;

function show(text: string, isFailure: boolean): void {
  notice.value = { text, isFailure };
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => (notice.value = undefined), isFailure ? 15_000 : 5_000);
}

export const tell = (text: string) => show(text, false);

/** In another colour and for longer: it is not to be taken for the word that something has worked. */
export const tellFailure = (text: string) => show(text, true);

export const Notice = () => (
  <div class="notice" role="status">
    {notice.value && <span class={notice.value.isFailure ? 'failure' : ''}>{visible(notice.value.text)}</span>}
  </div>
);

// Dialogs ------------------------------------------------------------------------------------------------------------

export function Dialog({
  title,
  onClose,
  children,
  class: style = '',
}: {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
  class?: string;
}) {
  const element = useRef<HTMLDialogElement>(null);
  const isFilled = useRef(false);
  const [isAsking, setAsking] = useState(false);
  /** A form that somebody has filled in is not thrown away by one key. */
  const leave = () => (isFilled.current ? setAsking(!isAsking) : onClose());
  // Before the next key is pressed: people type on while it opens.
  useLayoutEffect(() => {
    const before = document.activeElement;
    element.current?.showModal();
    // The browser has chosen the first button: a field that asked for the focus gets it back.
    element.current?.querySelector<HTMLElement>('[data-focused]')?.focus();
    return () => {
      if (before instanceof HTMLElement) before.focus();
    };
  }, []);
  return (
    <dialog
      ref={element}
      class={style}
      aria-label={title}
      onClose={onClose}
      onCancel={(event) => {
        event.preventDefault();
        leave();
      }}
      onKeyDown={(event) => {
        if (event.key !== 'Escape' || event.defaultPrevented) return;
        // Browsers let a page refuse Escape here only, not each time that they close the dialog for it.
        event.preventDefault();
        leave();
      }}
      onInput={(event) => {
        if ((event.target as HTMLElement).closest('form')) isFilled.current = true;
      }}
      onPointerDown={(event) => event.target === element.current && leave()}
    >
      <div class="dialog-body">
        <header>
          <h2>{title}</h2>
          <button type="button" class="quiet" onClick={leave} aria-label="Close">
            ×
          </button>
        </header>
        {isAsking && (
          <div class="leaving" role="alert">
            <strong>Discard what you have filled in?</strong>
            <button type="button" onClick={onClose}>
              Discard
            </button>
            <button type="button" class="primary" onClick={() => setAsking(false)}>
              Keep it
            </button>
          </div>
        )}
        {children}
      </div>
    </dialog>
  );
}

/** The same elsewhere. */
export function Commands({ actions }: { actions: Action[] }) {
  const hasCli = actions.every((action) => action.cli);
  return (
    <span class="commands">
      {hasCli && <Copy text={() => ctl(...actions.flatMap((action) => action.cli ?? []))} label="Copy as CLI" />}
      <Copy text={() => asCurl(...actions)} label="Copy as curl" />
    </span>
  );
}

/** A form that does one thing. What was typed stays until it has worked. */
export function ActionForm({
  action,
  verb,
  done,
  after,
  check,
  danger,
  disabled,
  children,
}: {
  action: Action | undefined;
  verb: string;
  /** What to say once it has worked. */
  done?: string;
  after?: (answer: unknown) => void;
  /** Throws if it must not be done, though the broker would do it. */
  check?: () => Promise<void>;
  /** Looks at what would be lost, right before it is done: then that is asked first. */
  danger?: () => Promise<Danger | undefined>;
  disabled?: boolean;
  children: ComponentChildren;
}) {
  const [error, setError] = useState<Error>();
  const [isBusy, setBusy] = useState(false);
  const form = useRef<HTMLFormElement>(null);
  const submit = async (event: Event) => {
    event.preventDefault();
    if (!action || isBusy) return;
    setBusy(true);
    setError(undefined);
    try {
      await check?.();
      const question = await danger?.();
      if (question) return ask(question);
      const answer = await run(action);
      if (done) tell(done);
      refresh();
      after?.(answer);
    } catch (error) {
      // What it was about may have changed meanwhile, and the form be gone with that.
      if (form.current?.isConnected) setError(error as Error);
      else tellFailure((error as Error).message);
    } finally {
      setBusy(false);
    }
  };
  return (
    <form ref={form} onSubmit={submit}>
      {children}
      {error && <Failed error={error} />}
      <footer class="form-foot">
        <button type="submit" class="primary" disabled={!action || disabled || isBusy}>
          {isBusy ? 'Working…' : verb}
        </button>
        {action && <Commands actions={[action]} />}
      </footer>
    </form>
  );
}

// What cannot be undone ----------------------------------------------------------------------------------------------

export interface Danger {
  title: string;
  /** What stands above the effects, of something that can be undone. */
  preface?: string;
  /** What goes with it, a line each: "4,532 messages", "2 consumers". */
  effects: string[];
  /** What is to be known of the time after that. */
  note?: string;
  /** What makes it worse this time than it usually is: it stands out, before all else. */
  warning?: string;
  actions: Action[];
  verb: string;
  /** To be typed before it goes on. */
  typed?: string;
  done: string;
  after?: () => void;
}

const danger = signal<Danger | null>(null);
/** Counted, so that none takes over what was typed or done for another of the same title. */
let questions = 0;

export function ask(question: Danger): void {
  questions += 1;
  danger.value = question;
}

export const DangerDialog = () => (danger.value ? <Ask key={questions} question={danger.value} /> : null);

/** Does one after the other, as long as `goesOn` says so. `left`: those that failed or were not begun. */
async function runAll(actions: Action[], goesOn: () => boolean, onProgress: (at: number) => void) {
  const left = new Set(actions);
  const errors: Error[] = [];
  for (const [at, action] of actions.entries()) {
    if (!goesOn()) break;
    onProgress(at);
    try {
      await run(action);
      left.delete(action);
    } catch (error) {
      // Only the first few are shown, and what may have taken effect must be among them.
      if (error instanceof InDoubt) errors.unshift(error);
      else errors.push(error as Error);
      // Without a broker the others fail as well.
      if (error instanceof ApiError && error.status === 0) break;
    }
  }
  return { left: [...left], errors };
}

function Ask({ question }: { question: Danger }) {
  const { title, preface, effects, note, warning, actions, verb, typed, done, after } = question;
  const [text, setText] = useState('');
  const [progress, setProgress] = useState<number>();
  const [failed, setFailed] = useState<Error[]>([]);
  const cancel = useRef<HTMLButtonElement>(null);
  // A second purge would take the messages that have come since the first.
  const [left, setLeft] = useState(actions);
  useEffect(() => {
    if (!typed) cancel.current?.focus();
  }, [typed]);
  const isOpen = () => danger.peek() === question;
  const close = () => {
    if (isOpen()) danger.value = null;
  };
  const tally = (left: Action[]) => `${count(actions.length - left.length)} of ${count(actions.length)} done.`;
  const isPartlyDone = left.length < actions.length;
  const label = isPartlyDone ? `Try the other ${count(left.length)} again` : verb;
  const confirm = async () => {
    setFailed([]);
    const { left: rest, errors } = await runAll(left, isOpen, setProgress);
    refresh();
    // The user has gone on: whatever is open or ticked by now stays.
    if (!isOpen())
      return rest.length ? tellFailure(`Stopped: ${tally(rest)} ${errors[0]?.message ?? ''}`.trim()) : tell(done);
    setProgress(undefined);
    setLeft(rest);
    if (errors.length) return setFailed(errors);
    close();
    tell(done);
    after?.();
  };
  return (
    <Dialog title={title} onClose={close}>
      {warning && (
        <p class="failed" role="alert">
          <strong>{warning}</strong>
        </p>
      )}
      <p>{preface ?? 'This cannot be undone. It removes:'}</p>
      <ul class="effects">
        {effects.slice(0, 12).map((effect) => (
          <li key={effect}>{visible(effect)}</li>
        ))}
        {effects.length > 12 && <li>and {(effects.length - 12).toLocaleString()} more</li>}
      </ul>
      {note && <p>{visible(note)}</p>}
      {typed && (
        <TextField
          label={`Type ${visible(typed)} to confirm`}
          value={text}
          onInput={setText}
          autocomplete="off"
          autofocus
          mono
        />
      )}
      {isPartlyDone && <p role="status">{tally(left)} What is done is not repeated.</p>}
      {failed.slice(0, 3).map((error) => (
        <Failed key={error.message} error={error} />
      ))}
      {failed.length > 3 && (
        <p>
          {failed.length - 3} more {failed[3] instanceof InDoubt ? 'failed or may have taken effect' : 'failed'}.
        </p>
      )}
      <footer class="form-foot">
        <button
          type="button"
          class="danger"
          disabled={(typed !== undefined && text !== typed) || progress !== undefined}
          onClick={confirm}
          // Enter is pressed too easily: a click or the space bar it takes.
          onKeyDown={(event) => event.key === 'Enter' && event.preventDefault()}
        >
          {progress === undefined ? label : left.length > 1 ? `${progress} of ${left.length}…` : 'Working…'}
        </button>
        <button type="button" ref={cancel} onClick={close}>
          Cancel
        </button>
        <Commands actions={left} />
      </footer>
    </Dialog>
  );
}

// Menus --------------------------------------------------------------------------------------------------------------

/** Choices below a button; closes when the user turns elsewhere. */
export function Menu({
  label,
  title,
  children,
  class: style = '',
}: {
  label: ComponentChildren;
  title?: string;
  children: ComponentChildren;
  class?: string;
}) {
  const element = useRef<HTMLDetailsElement>(null);
  useLayoutEffect(() => {
    const close = (event: Event) => {
      const menu = element.current;
      if (!menu?.open) return;
      if (event instanceof KeyboardEvent) {
        if (event.key !== 'Escape') return;
        event.stopPropagation();
        menu.querySelector('summary')?.focus();
      } else if (event.target instanceof Node && menu.contains(event.target)) return;
      menu.open = false;
    };
    document.addEventListener('pointerdown', close);
    document.addEventListener('keydown', close, true);
    return () => {
      document.removeEventListener('pointerdown', close);
      document.removeEventListener('keydown', close, true);
    };
  }, []);
  return (
    <details ref={element} class={`menu ${style}`}>
      <summary aria-label={title} title={title}>
        {label}
      </summary>
      <div class="menu-body">{children}</div>
    </details>
  );
}

/** Something the user may not do: it is there, dimmed, and says what is missing. */
export function Guarded({
  allowed,
  needs,
  children,
}: {
  allowed: boolean;
  needs: string;
  children: ComponentChildren;
}) {
  if (allowed) return <>{children}</>;
  return (
    <span class="guarded" title={`Needs the tag ${needs}; an administrator can grant it on the page Access.`}>
      <fieldset disabled>{children}</fieldset>
      <span class="hidden">Needs the tag {needs}; an administrator can grant it.</span>
    </span>
  );
}

/** A page that the user may not see, and who can change that. */
export function NotAllowed({ needs }: { needs: string }) {
  return (
    <div class="empty">
      <strong>This page needs the tag {needs}</strong>
      <p>An administrator can grant it: on the page Access, or with</p>
      <code>warren ctl set_user_tags NAME {needs.split(' or ')[0]}</code>
    </div>
  );
}
