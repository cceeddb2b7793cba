// Who may do what: users, virtual hosts, permissions, a question that the broker answers, and logins that failed.

import { useState } from 'preact/hooks';
import { type Action, at, mustBeNew, words } from '../lib/api';
import { count, plural, visible } from '../lib/format';
import { both, refresh, useLive } from '../lib/live';
import { link, place } from '../lib/router';
import { may, session } from '../lib/session';
import type { Node, Permission, User, Vhost } from '../lib/types';
import { ActionForm, ask, Dialog, NotAllowed, TYPED_FROM } from '../ui/actions';
import { Box, Check, Choice, Empty, Name, Part, State, Tabs, TextField } from '../ui/parts';
import { List } from '../ui/table';
import { PermissionTest } from './permission-test';
import { PermissionDialog, PermissionMatrix } from './permissions';

const TABS: [string, string][] = [
  ['users', 'Users'],
  ['permissions', 'Permissions'],
  ['test', 'Test a permission'],
  ['vhosts', 'Virtual hosts'],
  ['logins', 'Logins'],
];

export function AccessPage() {
  const tab = place.value.query.tab ?? 'users';
  const isAdministrator = may.administrate.value;
  return (
    <>
      <header class="page-head">
        <h1>Access</h1>
      </header>
      {isAdministrator ? (
        <>
          <Tabs tabs={TABS} current={tab} address={(id) => `${link('access')}?tab=${id}`} />
          <Box key={tab} class="tab">
            {tab === 'users' && <Users />}
            {tab === 'permissions' && <PermissionMatrix />}
            {tab === 'test' && <PermissionTest />}
            {tab === 'vhosts' && <Vhosts />}
            {tab === 'logins' && <Logins />}
          </Box>
        </>
      ) : (
        <NotAllowed needs="administrator" />
      )}
    </>
  );
}

function Users() {
  const users = useLive<User[]>('users?columns=name,tags,limits');
  const permissions = useLive<Permission[]>('permissions');
  const [edited, setEdited] = useState<User | 'new'>();
  const [granted, setGranted] = useState<string>();
  const wanted = place.value.query.user;
  return (
    <>
      <div class="table-tools">
        <button type="button" class="primary" onClick={() => setEdited('new')}>
          Add a user
        </button>
      </div>
      <Part live={both(users, permissions)}>
        {([users, permissions]) => (
          <List
            caption="Users"
            opens
            rows={[...users].sort((a, b) => Number(b.name === wanted) - Number(a.name === wanted))}
            rowKey={(user) => user.name}
            columns={[
              {
                id: 'name',
                title: 'User',
                cell: (user) => (
                  <button type="button" class="as-link" onClick={() => setEdited(user)}>
                    <Name text={user.name} />
                  </button>
                ),
              },
              {
                id: 'tags',
                title: 'Tags',
                onPhone: true,
                cell: (user) =>
                  user.tags.length ? user.tags.map(visible).join(', ') : <span class="muted">none: clients only</span>,
              },
              {
                id: 'vhosts',
                title: 'Virtual hosts',
                onPhone: true,
                cell: (user) => {
                  const own = permissions
                    .filter((permission) => permission.user === user.name)
                    .map((permission) => permission.vhost);
                  return own.length ? <Name text={own.join(', ')} /> : <State tone="warn">None</State>;
                },
              },
              { id: 'limits', title: 'Limits', width: 220, cell: (user) => limitsOf(user) },
              {
                id: 'actions',
                title: '',
                width: 170,
                cell: (user) => (
                  <>
                    <button type="button" class="quiet small" onClick={() => setGranted(user.name)}>
                      Grant
                    </button>
                    <button
                      type="button"
                      class="quiet small"
                      disabled={user.name === session.value?.name}
                      onClick={() => deleteUser(user, permissions)}
                    >
                      Delete
                    </button>
                  </>
                ),
              },
            ]}
          />
        )}
      </Part>
      {edited && <UserDialog user={edited === 'new' ? undefined : edited} onClose={() => setEdited(undefined)} />}
      {granted !== undefined && (
        <PermissionDialog user={granted} permissions={permissions.data ?? []} onClose={() => setGranted(undefined)} />
      )}
    </>
  );
}

const limitsOf = (user: User) => {
  const limits = Object.entries(user.limits ?? {});
  return limits.length ? (
    limits.map(([name, limit]) => `${count(limit)} ${name.replace('max-', '')}`).join(', ')
  ) : (
    <span class="muted">none</span>
  );
};

function deleteUser(user: User, permissions: Permission[]): void {
  const own = permissions.filter((permission) => permission.user === user.name);
  ask({
    title: `Delete the user ${user.name}?`,
    effects: [
      `the user ${user.name}`,
      `permissions in ${plural(own.length, 'virtual host')}`,
      'connections of this user are closed',
    ],
    actions: [
      {
        what: `Deleting ${user.name}`,
        method: 'DELETE',
        path: at`users/${user.name}`,
        cli: [['delete_user', ...words(user.name)]],
      },
    ],
    verb: 'Delete',
    done: `Deleted ${user.name}`,
  });
}

const TAGS: [string, string][] = [
  ['management', 'opens this page, for what the user may use'],
  ['policymaker', 'sets policies as well'],
  ['monitoring', 'sees all connections and nodes as well'],
  ['administrator', 'may do everything'],
];

function UserDialog({ user, onClose }: { user?: User; onClose: () => void }) {
  const [name, setName] = useState(user?.name ?? '');
  const [password, setPassword] = useState('');
  const [tags, setTags] = useState(user?.tags ?? []);
  // The broker takes a user as a whole: without a new password the hash of the old one goes along.
  const whole = useLive<User>(user ? at`users/${user.name}` : null).data;
  const isNew = user === undefined;
  const secret = password
    ? { password }
    : whole?.password_hash && { password_hash: whole.password_hash, hashing_algorithm: whole.hashing_algorithm };
  const action: Action | undefined =
    name && (secret || whole)
      ? {
          what: isNew ? `Adding ${name}` : `Changing ${name}`,
          method: 'PUT',
          path: at`users/${name}`,
          body: { ...secret, tags },
          // The broker takes a user as a whole, the command line a part at a time.
          cli: [
            ...(isNew ? [['add_user', ...words(name)]] : password ? [['change_password', ...words(name)]] : []),
            ...(isNew && tags.length === 0 ? [] : [['set_user_tags', ...words(name, ...tags)]]),
          ],
        }
      : undefined;
  return (
    <Dialog title={isNew ? 'Add a user' : `User ${visible(user.name)}`} onClose={onClose}>
      <ActionForm
        action={action}
        verb="Save"
        done={`Saved ${name}`}
        check={isNew ? () => mustBeNew('user', 'users', name) : undefined}
        after={onClose}
      >
        {isNew && <TextField label="Name" value={name} onInput={setName} required autofocus autocomplete="off" />}
        <TextField
          label={isNew ? 'Password' : 'New password'}
          value={password}
          onInput={setPassword}
          type="password"
          autocomplete="new-password"
          required={isNew}
          hint={isNew ? undefined : 'Leave it empty to keep the one there is.'}
        />
        <fieldset>
          <legend>Tags</legend>
          {TAGS.map(([tag, means]) => (
            <Check
              key={tag}
              label={
                <>
                  <b>{tag}</b> <span class="muted">{means}</span>
                </>
              }
              checked={tags.includes(tag)}
              onChange={(checked) => setTags(checked ? [...tags, tag] : tags.filter((other) => other !== tag))}
            />
          ))}
        </fieldset>
      </ActionForm>
    </Dialog>
  );
}

function Vhosts() {
  const vhosts = useLive<Vhost[]>('vhosts');
  const [isAdding, setAdding] = useState(false);
  return (
    <>
      <div class="table-tools">
        <button type="button" class="primary" onClick={() => setAdding(true)}>
          Add a virtual host
        </button>
      </div>
      <Part live={vhosts}>
        {(vhosts) => (
          <List
            caption="Virtual hosts"
            rows={vhosts}
            rowKey={(vhost) => vhost.name}
            columns={[
              { id: 'name', title: 'Virtual host', cell: (vhost) => <Name text={vhost.name} /> },
              {
                id: 'description',
                title: 'Description',
                cell: (vhost) => <span class="muted">{visible(vhost.description ?? '')}</span>,
              },
              {
                id: 'type',
                title: 'New queues are',
                width: 140,
                onPhone: true,
                cell: (vhost) => vhost.default_queue_type,
              },
              {
                id: 'messages',
                title: 'Messages',
                width: 110,
                isNumber: true,
                onPhone: true,
                cell: (vhost) => count(vhost.messages ?? 0),
              },
              {
                id: 'actions',
                title: '',
                width: 200,
                cell: (vhost) =>
                  vhost.protected_from_deletion ? (
                    <span class="muted">protected from deletion</span>
                  ) : (
                    <button type="button" class="quiet small" onClick={() => deleteVhost(vhost)}>
                      Delete
                    </button>
                  ),
              },
            ]}
          />
        )}
      </Part>
      {isAdding && <VhostDialog onClose={() => setAdding(false)} />}
    </>
  );
}

function deleteVhost(vhost: Vhost): void {
  const messages = vhost.messages ?? 0;
  ask({
    title: `Delete the virtual host ${vhost.name}?`,
    effects: [
      'all its queues, exchanges, bindings, policies and permissions',
      plural(messages, 'message'),
      'its connections are closed',
    ],
    actions: [
      {
        what: `Deleting ${vhost.name}`,
        method: 'DELETE',
        path: at`vhosts/${vhost.name}`,
        cli: [['delete_vhost', vhost.name]],
      },
    ],
    verb: 'Delete',
    typed: messages >= TYPED_FROM ? vhost.name : undefined,
    done: `Deleted ${vhost.name}`,
  });
}

function VhostDialog({ onClose }: { onClose: () => void }) {
  const [name, setName] = useState('');
  const [description, setDescription] = useState('');
  const [type, setType] = useState('classic');
  const action: Action | undefined = name
    ? {
        what: `Adding ${name}`,
        method: 'PUT',
        path: at`vhosts/${name}`,
        body: { description, default_queue_type: type },
        cli: [['add_vhost', name, '--description', description, '--default-queue-type', type]],
      }
    : undefined;
  return (
    <Dialog title="Add a virtual host" onClose={onClose}>
      <ActionForm
        action={action}
        verb="Add"
        done={`Added ${name}`}
        check={() => mustBeNew('virtual host', 'vhosts', name)}
        after={onClose}
      >
        <TextField label="Name" value={name} onInput={setName} required autofocus />
        <TextField label="Description" value={description} onInput={setDescription} />
        <Choice label="New queues are" value={type} onChange={setType} options={['classic', 'quorum', 'stream']} />
        <p class="hint">Whoever adds it may enter it; others need permissions.</p>
      </ActionForm>
    </Dialog>
  );
}

interface Attempts {
  remote_address: string;
  username: string;
  protocol: string;
  auth_attempts_succeeded: number;
  auth_attempts_failed: number;
}

function Logins() {
  const node = useLive<Node[]>('nodes?columns=name').data?.[0]?.name;
  const attempts = useLive<Attempts[]>(node ? at`auth/attempts/${node}/source` : null);
  const forget: Action = {
    what: 'Resetting the counts',
    method: 'DELETE',
    path: at`auth/attempts/${node ?? ''}/source`,
    cli: [['reset_node_auth_attempt_metrics']],
  };
  return (
    <Part live={attempts}>
      {(all) => (
        <>
          <List
            caption="Logins by source"
            rows={[...all].sort((a, b) => b.auth_attempts_failed - a.auth_attempts_failed)}
            rowKey={(attempt) => `${attempt.remote_address} ${attempt.username} ${attempt.protocol}`}
            columns={[
              { id: 'user', title: 'User', cell: (attempt) => <Name text={attempt.username} /> },
              { id: 'from', title: 'From', onPhone: true, cell: (attempt) => attempt.remote_address },
              { id: 'protocol', title: 'Protocol', width: 120, cell: (attempt) => attempt.protocol },
              {
                id: 'failed',
                title: 'Failed',
                width: 110,
                isNumber: true,
                onPhone: true,
                cell: (attempt) =>
                  attempt.auth_attempts_failed ? <State tone="warn">{count(attempt.auth_attempts_failed)}</State> : '0',
              },
              {
                id: 'succeeded',
                title: 'Succeeded',
                width: 110,
                isNumber: true,
                onPhone: true,
                cell: (attempt) => count(attempt.auth_attempts_succeeded),
              },
            ]}
            empty={<Empty title="Nobody has tried to log in since the broker started" />}
          />
          {all.length > 0 && (
            <ActionForm action={forget} verb="Reset the counts" done="Reset the counts" after={() => refresh('auth/')}>
              <span />
            </ActionForm>
          )}
        </>
      )}
    </Part>
  );
}
