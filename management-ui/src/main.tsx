import { render } from 'preact';
import 'uplot/dist/uPlot.min.css';
import { App } from './app';
import { lookAtTags } from './lib/api';
import { watchInterval } from './lib/history';
import { startLive } from './lib/live';
import { finishSignIn, watchTokens } from './lib/oauth';
import { watchIdleness } from './lib/session';
import './style.css';

startLive();
watchIdleness();
watchInterval();
watchTokens();
void lookAtTags();
void finishSignIn();
const root = document.getElementById('root');
if (root) {
  root.textContent = '';
  render(<App />, root);
}
