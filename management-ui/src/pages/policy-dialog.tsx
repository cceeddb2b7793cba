// A policy while it is edited, with what it would change.

import { useEffect, useState } from 'preact/hooks';
import { type Action, at, mustBeNew, post } from '../lib/api';
import { count, plural, span, visible } from '../lib/format';
import { vhost } from '../lib/prefs';
import type { Policy, PolicyPreview } from '../lib/types';
import { ActionForm, type Danger, Dialog, TYPED_FROM } from '../ui/actions';
import { ArgumentFields, asPairs, readArguments } from '../ui/arguments';
import { Choice, Failed, Name, readWhole, State, TextField } from '../ui/parts';
import { VhostField } from './vhost-field';

const APPLIES: [string, string][] = [
  ['queues', 'queues of all types'],
  ['classic_queues', 'classic queues'],
  ['quorum_queues', 'quorum queues'],
  ['streams', 'streams'],
  ['exchanges', 'exchanges'],
  ['all', 'queues and exchanges'],
];

export function PolicyDialog({
  initial,
  isOperator = false,
  onClose,
}: {
  initial: Partial<Policy>;
  isOperator?: boolean;
  onClose: () => void;
}) {
  const [where, setWhere] = useState(initial.vhost ?? (vhost.value || '/'));
  const [name, setName] = useState(initial.name ?? '');
  const [pattern, setPattern] = useState(initial.pattern ?? '');
  const [appliesTo, setAppliesTo] = useState(initial['apply-to'] ?? 'queues');
  const [priority, setPriority] = useState(String(initial.priority ?? 0));
  const [definition, setDefinition] = useState(asPairs(initial.definition ?? {}, 'policy'));
  const read = readArguments('policy', definition);
  const ranked = readWhole(priority, Number.MIN_SAFE_INTEGER, 0);
  const body = { pattern, 'apply-to': appliesTo, priority: ranked.value, definition: read.value };
  const isWhole = pattern !== '' && !read.error && !ranked.error && Object.keys(read.value).length > 0;
  const collection = isOperator ? 'operator-policies' : 'policies';
  const verb = isOperator ? 'set_operator_policy' : 'set_policy';
  const action: Action | undefined =
    isWhole && name
      ? {
          what: `Setting the policy ${name}`,
          method: 'PUT',
          path: `${collection}/${at`${where}/${name}`}`,
          body,
          cli: [
            [
              verb,
              '--vhost',
              where,
              '--priority',
              String(body.priority),
              '--apply-to',
              appliesTo,
              name,
              pattern,
              JSON.stringify(read.value),
            ],
          ],
        }
      : undefined;
  /** Queues may hold more than they would be allowed, or be unused: then saving removes something, as a purge does. */
  const danger = async (): Promise<Danger | undefined> => {
    if (!action) return undefined;
    const options = { tried: 'Looking at what it would change' };
    const loss = lossOf(await post<PolicyPreview>(`${action.path}/preview`, body, options));
    if (loss.effects.length === 0) return undefined;
    return {
      title: `Save the policy ${name}?`,
      effects: loss.effects,
      actions: [action],
      verb: 'Save and remove',
      typed: loss.messages >= TYPED_FROM ? name : undefined,
      done: `Saved the policy ${name}`,
      after: onClose,
    };
  };
  // With another name, or in another virtual host, it is no longer the one that was opened.
  const isNew = name !== initial.name || where !== initial.vhost;
  const check = isNew ? () => mustBeNew('policy', `${collection}/${at`${where}`}`, name) : undefined;
  const title = initial.name
    ? `Policy ${visible(initial.name)}`
    : isOperator
      ? 'Add an operator policy'
      : 'Add a policy';
  return (
    <Dialog title={title} onClose={onClose} class="wide">
      <ActionForm
        action={action}
        verb="Save"
        done={`Saved the policy ${name}`}
        after={onClose}
        check={check}
        danger={danger}
      >
        <div class="columns">
          <div>
            <VhostField value={where} onChange={setWhere} />
            <TextField label="Name" value={name} onInput={setName} required autofocus mono />
            <TextField
              label="Pattern"
              value={pattern}
              onInput={setPattern}
              required
              mono
              hint={
                <>
                  A regular expression for names: <code>^jobs\.</code> matches jobs.created
                </>
              }
            />
            <div class="two">
              <Choice label="Applies to" value={appliesTo} onChange={setAppliesTo} options={APPLIES} />
              <TextField
                label="Priority"
                value={priority}
                onInput={setPriority}
                inputMode="numeric"
                hint="The highest applies."
                error={ranked.error}
              />
            </div>
            <ArgumentFields kind="policy" value={definition} onChange={setDefinition} error={read.error} title="Sets" />
          </div>
          <Preview
            path={isWhole ? `${collection}/${at`${where}/${name || 'new'}`}/preview` : undefined}
            body={JSON.stringify(body)}
          />
        </div>
      </ActionForm>
    </Dialog>
  );
}

/** What a change of policies takes away, a line each: messages that are too many, and queues that go once they are unused. */
export function lossOf({ items, dropped }: PolicyPreview): { effects: string[]; messages: number } {
  const loss = { effects: [] as string[], messages: dropped };
  for (const item of items) {
    const own = plural(item.messages ?? 0, 'message');
    if (item.dropped) loss.effects.push(`${count(item.dropped)} of ${own} in ${item.name}`);
    const expiry = item.changes.find((change) => change.key === 'expires');
    if (typeof expiry?.after !== 'number') continue;
    if (typeof expiry.before === 'number' && expiry.before <= expiry.after) continue;
    loss.effects.push(`${item.name} with ${own}, as soon as nobody has used it for ${span(expiry.after)}`);
    loss.messages += item.messages ?? 0;
  }
  return loss;
}

const value = (value: unknown) =>
  value === null || value === undefined ? 'none' : typeof value === 'string' ? value : JSON.stringify(value);

function Preview({ path, body }: { path: string | undefined; body: string }) {
  // With the question that it answers: another one may have been asked since.
  const [{ preview, asked }, setAnswer] = useState<{ preview?: PolicyPreview; asked: string }>({ asked: '' });
  const [error, setError] = useState<Error>();
  useEffect(() => {
    setError(undefined);
    if (!path) return;
    const aborter = new AbortController();
    const timer = setTimeout(async () => {
      try {
        const options = { signal: aborter.signal, tried: 'Looking at what it would change' };
        setAnswer({ preview: await post<PolicyPreview>(path, body, options), asked: path + body });
      } catch (error) {
        if (!aborter.signal.aborted) setError(error as Error);
      }
    }, 250);
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [path, body]);
  if (!path)
    return (
      <div class="preview muted">What would change appears here once there is a pattern and something to set.</div>
    );
  if (error) return <Failed error={error} />;
  if (!preview) return <div class="preview muted">Looking…</div>;
  const changing = preview.items.filter((item) => item.changes.length > 0);
  const inShadow = preview.items.filter((item) => item.shadowed_by);
  return (
    <div class={`preview ${asked === path + body ? '' : 'former'}`} aria-live="polite">
      <h3>{preview.changed === 0 ? 'Nothing would change' : `${plural(preview.changed, 'object')} would change`}</h3>
      <p class="muted">
        The pattern matches {plural(preview.matched, 'name')}
        {preview.shadowed > 0 && `; for ${preview.shadowed} of them another policy has a higher priority`}.
      </p>
      {preview.dropped > 0 && (
        <p>
          <State tone="bad">Too many</State> {plural(preview.dropped, 'message')} would leave at once: they are gone
          then, or become dead letters.
        </p>
      )}
      <ul>
        {changing.slice(0, 40).map((item) => (
          <li key={`${item.kind} ${item.name}`}>
            <Name text={item.name} />
            {item.changes.map((change) => (
              <p key={change.key} class="muted">
                {change.key}: <s>{visible(value(change.before))}</s> → <b>{visible(value(change.after))}</b>
              </p>
            ))}
            {!!item.dropped && (
              <p>
                {count(item.dropped)} of {plural(item.messages ?? 0, 'message')} would leave
              </p>
            )}
          </li>
        ))}
        {inShadow.slice(0, 10).map((item) => (
          <li key={`${item.kind} ${item.name} shadow`}>
            <Name text={item.name} />
            <p class="muted">
              keeps {visible(item.shadowed_by?.name ?? '')}, which has priority {item.shadowed_by?.priority}
            </p>
          </li>
        ))}
      </ul>
      {changing.length > 40 && <p class="muted">and {changing.length - 40} more</p>}
      {preview.shadows.map((other) => (
        <p key={other.name} class="muted">
          {visible(other.name)} would no longer apply to {plural(other.count, 'object')}.
        </p>
      ))}
    </div>
  );
}
